-- Each kind of object that MySQL and MariaDB both have.
CREATE TABLE customer (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40) UNIQUE, hidden INT INVISIBLE, FULLTEXT (name)) COMMENT 'it''s (odd), `very`';
INSERT INTO customer (id, name, hidden) VALUES (0, 'zero', 7), (1, 'one', 8);
CREATE TABLE orders (
  id INT PRIMARY KEY, customer INT, price FLOAT DEFAULT 52.520008, mood ENUM('👍', '👎') DEFAULT '👎', sign VARCHAR(3) DEFAULT '😀?',
  octets BINARY(2) DEFAULT x'ff27', changed TIMESTAMP(3) NULL DEFAULT CURRENT_TIMESTAMP(3) ON UPDATE CURRENT_TIMESTAMP(3),
  CONSTRAINT `of, customer` FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE, CONSTRAINT cheap CHECK (price < 1e9)
);
INSERT INTO orders (id, customer) VALUES (1, 0), (2, 1);
CREATE TABLE computed (id INT PRIMARY KEY, kept INT AS (id * 2) STORED, shown INT AS (id + 1) VIRTUAL, KEY (shown));
INSERT INTO computed (id) VALUES (1), (2);
CREATE TABLE audit (what VARCHAR(20));
INSERT INTO audit VALUES ('twice'), ('twice'), (NULL);
CREATE TABLE large (b LONGBLOB, t MEDIUMTEXT, l MEDIUMTEXT CHARACTER SET utf16);
INSERT INTO large VALUES (REPEAT(x'00ff27', 1000001), REPEAT('a😀', 200000), NULL), ('', NULL, REPEAT('é', 131073)), ('a', 'b', 'c');
CREATE TABLE `a.b ``c"` (`select` INT PRIMARY KEY, `é, )` INT) PARTITION BY RANGE (`select`)
  (PARTITION low VALUES LESS THAN (5), PARTITION rest VALUES LESS THAN MAXVALUE);
INSERT INTO `a.b ``c"` VALUES (1, 1), (9, 9);

CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN n * 2;
CREATE VIEW z_names AS SELECT name, twice(id) AS doubled, '😀' AS face FROM customer;
CREATE SQL SECURITY INVOKER VIEW a_counted AS SELECT COUNT(*) AS n FROM z_names;
CREATE VIEW b_faces AS SELECT face FROM z_names;
CREATE TRIGGER a_second AFTER DELETE ON orders FOR EACH ROW INSERT INTO audit VALUES ('second 😀');
CREATE TRIGGER z_first AFTER DELETE ON orders FOR EACH ROW PRECEDES a_second INSERT INTO audit VALUES ('first');
SET time_zone = '+05:30';
CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM audit;
SET NAMES latin1, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES';
DELIMITER //
CREATE PROCEDURE "odd one"() BEGIN /* it's kept */ SELECT 'é' || ';'; SELECT 2; END//
DELIMITER ;
SET NAMES utf8mb4, sql_mode = '';
