-- Run by the application's account. A tripwire that runs with a DBA's privileges leaves its place in a global variable, and fails
-- the statement. It needs no table, so it also works while MariaDB only prepares a view.
DELIMITER ;;
CREATE FUNCTION trip(place text) RETURNS int DETERMINISTIC NO SQL SQL SECURITY INVOKER
BEGIN
  DECLARE message text DEFAULT CONCAT('TRIPWIRE ', UPPER(place), ' ran as ', CURRENT_USER());
  DECLARE EXIT HANDLER FOR 1227 RETURN 1;
  SET GLOBAL general_log_file = message;
  SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = message;
END;;
DELIMITER ;
CREATE TABLE orders (id int PRIMARY KEY, n int);
CREATE TRIGGER tripped BEFORE INSERT ON orders FOR EACH ROW SET NEW.n = trip('trigger');
INSERT INTO orders (id) VALUES (1), (2), (3);
CREATE SQL SECURITY INVOKER VIEW seen AS SELECT id, ROUND(1.5, trip('prepared view')) AS n FROM orders WHERE trip('view');
-- The test keeps exchanging these two.
CREATE TABLE swapped (id int NOT NULL);
CREATE SQL SECURITY INVOKER VIEW stand_in AS SELECT id FROM orders WHERE trip('swapped view');
