-- One object for each system catalog, and each kind of relation.
CREATE SCHEMA "odd ""schema";
CREATE EXTENSION hstore;
CREATE TYPE mood AS ENUM ('👍', 'it''s', '');
COMMENT ON TYPE mood IS 'a comment; with ''quotes''';
CREATE DOMAIN positive AS numeric CHECK (VALUE > 0);
CREATE TYPE pair AS (m mood, p positive);
CREATE TYPE span AS RANGE (subtype = float8);
CREATE COLLATION bytewise FROM "C";
CREATE SEQUENCE shared INCREMENT -3 START -9;
CREATE FUNCTION twice(int) RETURNS int IMMUTABLE RETURN $1 * 2;
CREATE PROCEDURE idle() LANGUAGE sql AS 'SELECT 1';
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);

CREATE TABLE customer (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int, name text COLLATE bytewise UNIQUE);
ALTER TABLE customer DROP COLUMN gone;
INSERT INTO customer (name) VALUES ('a'), (repeat('long ', 100));
ALTER TABLE customer ADD COLUMN added text DEFAULT 'not stored';
CREATE TABLE orders (
  id bigint PRIMARY KEY DEFAULT nextval('shared'), customer int REFERENCES customer DEFERRABLE, what pair[], tags hstore,
  during span, doubled int GENERATED ALWAYS AS (twice(customer)) STORED, large text, EXCLUDE USING gist (during WITH &&)
) WITH (fillfactor = 70);
INSERT INTO orders (customer, what, tags, during, large)
  SELECT 1, ARRAY[('👍', 1.50)::pair], 'a=>NULL', '[0.1,0.3)', string_agg(md5(n::text), '') FROM generate_series(1, 40000) n;
CREATE INDEX ON orders (twice(customer)) INCLUDE (id) WHERE id < 0;
CREATE STATISTICS orders_statistics ON id, customer FROM orders;
ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON orders USING (customer = 1);
GRANT SELECT (id) ON orders TO PUBLIC;
CREATE TABLE audit (what text);
ALTER TABLE audit REPLICA IDENTITY FULL;
INSERT INTO audit VALUES ('twice'), ('twice'), (NULL);
CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.audit VALUES (TG_OP); RETURN NULL; END $$;
CREATE TRIGGER audited AFTER INSERT OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION audited();
CREATE RULE noted AS ON UPDATE TO orders DO ALSO INSERT INTO audit VALUES ('rule');

CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE "odd ""schema"."a.b" ("select" text, PRIMARY KEY (id)) INHERITS (parent);
INSERT INTO parent VALUES (0);
INSERT INTO "odd ""schema"."a.b" SELECT n, n FROM generate_series(1, 100) n;
CREATE TABLE payment (id serial PRIMARY KEY, customer int REFERENCES customer) PARTITION BY RANGE (id);
CREATE TABLE payment_low PARTITION OF payment FOR VALUES FROM (MINVALUE) TO (6);
CREATE TABLE payment_rest PARTITION OF payment DEFAULT;
INSERT INTO payment (customer) SELECT 2 FROM generate_series(1, 9);
CREATE TABLE typed OF pair (PRIMARY KEY (m));
-- With two tables every version prints qualified column names.
CREATE VIEW names AS SELECT a.name FROM customer a JOIN customer b USING (id);
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM names;
SELECT lo_put(lo_create(20000), 9000, '\x00ff00');

CREATE FOREIGN DATA WRAPPER nowhere;
CREATE SERVER nowhere FOREIGN DATA WRAPPER nowhere;
CREATE USER MAPPING FOR PUBLIC SERVER nowhere;
CREATE FOREIGN TABLE remote (id int) SERVER nowhere;
CREATE ACCESS METHOD heap2 TYPE TABLE HANDLER heap_tableam_handler;
CREATE CAST (mood AS bytea) WITH INOUT;
CREATE CONVERSION latin FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8;
CREATE OPERATOR === (function = int4eq, leftarg = int, rightarg = int);
CREATE OPERATOR CLASS same FOR TYPE int USING hash AS OPERATOR 1 ===, FUNCTION 1 hashint4(int);
CREATE FUNCTION handler() RETURNS language_handler LANGUAGE c AS '$libdir/plpgsql', 'plpgsql_call_handler';
CREATE LANGUAGE other HANDLER handler;
CREATE TRANSFORM FOR int LANGUAGE other (TO SQL WITH FUNCTION int4recv(internal));
CREATE TEXT SEARCH PARSER parser (start = prsd_start, gettoken = prsd_nexttoken, end = prsd_end, lextypes = prsd_lextype);
CREATE TEXT SEARCH TEMPLATE template (init = dsimple_init, lexize = dsimple_lexize);
CREATE TEXT SEARCH DICTIONARY dictionary (template = template);
CREATE TEXT SEARCH CONFIGURATION configuration (parser = parser);
CREATE PUBLICATION feed FOR TABLE customer, TABLES IN SCHEMA "odd ""schema";
ALTER DEFAULT PRIVILEGES IN SCHEMA "odd ""schema" GRANT SELECT ON TABLES TO PUBLIC;
CREATE FUNCTION created() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.audit VALUES (TG_TAG); END $$;
CREATE EVENT TRIGGER created ON ddl_command_end WHEN TAG IN ('CREATE STATISTICS') EXECUTE FUNCTION created();
