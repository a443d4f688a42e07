import mysql from "mysql2/promise";

/**
 * Creates a pool and returns a function that runs one transaction on it.
 * @param {mysql.PoolOptions} login
 * @param {boolean} timeouts
 */
export function createPool(login, timeouts) {
  const pool = mysql.createPool(timeouts ? { ...login, connectTimeout: 2000 } : login);
  const queryOptions = timeouts ? { timeout: 3000 } : {};

  return async function transaction(body) {
    const connection = await pool.getConnection();
    const query = (sql, values) => connection.query({ sql, values, ...queryOptions });
    let reusable = false;
    try {
      await query("BEGIN");
      await body(query);
      await query("COMMIT");
      reusable = true;
    } catch (error) {
      // After a timeout, ROLLBACK would wait behind the unanswered query.
      if (error.sqlState) reusable = await query("ROLLBACK").then(() => true, () => false);
      throw error;
    } finally {
      if (reusable) connection.release();
      else connection.destroy();
    }
  };
}
