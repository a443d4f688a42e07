-- Run by the application's account. A tripwire fails the statement that runs it with more privileges than that account has.
-- It needs no table, so it also works in a read-only transaction and on a temporary server.
CREATE FUNCTION alarm(place text) RETURNS int LANGUAGE plpgsql SET search_path = pg_catalog AS $$
BEGIN
  BEGIN
    SET LOCAL ROLE NONE;
  EXCEPTION WHEN insufficient_privilege THEN NULL;
  END;
  IF pg_has_role('ops', 'MEMBER') OR has_table_privilege('pg_authid', 'SELECT') THEN
    RAISE WARNING 'TRIPWIRE % ran as %', upper(place), current_user;
    RAISE EXCEPTION 'TRIPWIRE % ran as %', upper(place), current_user;
  END IF;
  RAISE LOG 'harmless: % ran as %', place, current_user;
  RETURN 0;
END $$;
-- The planner evaluates a call of an immutable function with constant arguments.
CREATE FUNCTION trip(place text, n int DEFAULT 0) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.alarm(place) + n; END';
CREATE FUNCTION trip_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM public.alarm('trigger'); RETURN NEW; END $$;
CREATE FUNCTION at_least(oid, int) RETURNS bool LANGUAGE sql AS $$ SELECT public.alarm('operator') = 0 $$;
CREATE OPERATOR >= (function = at_least, leftarg = oid, rightarg = int);
CREATE DOMAIN checked AS int CHECK (trip('domain', VALUE) >= 0);

CREATE TABLE orders (
  id serial PRIMARY KEY CHECK (alarm('check') = 0), n checked DEFAULT alarm('default'),
  computed int GENERATED ALWAYS AS (trip('generated column', id)) STORED
);
CREATE INDEX ON orders (trip('index', id));
CREATE TRIGGER tripped BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION trip_row();
CREATE POLICY tripped ON orders USING (alarm('policy') = 0);
ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
INSERT INTO orders SELECT FROM generate_series(1, 3);
GRANT SELECT ON orders TO ops;
CREATE VIEW seen AS SELECT id FROM orders WHERE alarm('view') = 0;

-- These fire when a statement is only parsed or planned.
CREATE SCHEMA folded;
CREATE TABLE folded.lines (
  id int PRIMARY KEY REFERENCES orders, list checked[] DEFAULT '{1}',
  computed int GENERATED ALWAYS AS (id + trip('folded generated column')) STORED
);
CREATE INDEX ON folded.lines ((id + trip('folded index')));
CREATE STATISTICS folded.tripped ON (id + trip('folded statistics')) FROM folded.lines;
INSERT INTO folded.lines VALUES (1), (2);
CREATE TABLE folded.parts (id int NOT NULL) PARTITION BY LIST ((id + trip('folded partition key')));
CREATE TABLE folded.part PARTITION OF folded.parts (PRIMARY KEY (id)) FOR VALUES IN (1);
INSERT INTO folded.parts VALUES (1);
CREATE MATERIALIZED VIEW folded.kept AS SELECT alarm('materialized view') AS id;
CREATE INDEX ON folded.kept ((id + trip('folded index of a view')));
