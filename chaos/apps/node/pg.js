import console from "node:console";
import pg from "pg";

/**
 * Creates a pool and returns a function that runs one transaction on it.
 * @param {pg.PoolConfig} login
 * @param {boolean} timeouts
 */
export function createPool(login, timeouts) {
  const pool = new pg.Pool(timeouts ? { ...login, connectionTimeoutMillis: 2000, query_timeout: 3000 } : login);
  // Without both handlers, a closed connection terminates the process.
  pool.on("error", (error) => console.error(`idle connection: ${error}`));
  pool.on("connect", (client) => client.on("error", (error) => console.error(`connection: ${error}`)));

  return async function transaction(body) {
    const client = await pool.connect();
    let reusable = false;
    try {
      await client.query("BEGIN");
      await body((sql, values) => client.query(sql, values));
      await client.query("COMMIT");
      reusable = true;
    } catch (error) {
      // After a timeout, ROLLBACK would wait behind the unanswered query.
      if (error instanceof pg.DatabaseError) reusable = await client.query("ROLLBACK").then(() => true, () => false);
      throw error;
    } finally {
      client.release(!reusable);
    }
  };
}
