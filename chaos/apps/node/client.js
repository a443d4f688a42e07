// Runs the pool of pg or mysql2. See ../README.md for the input and output.
import { randomInt } from "node:crypto";
import { env, stdout } from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

const postgres = env.DB_ENGINE === "postgres";
const { createPool } = await import(postgres ? "./pg.js" : "./mysql2.js");
const ssl = env.DB_TLS === "true" ? { rejectUnauthorized: false } : undefined;
const transaction = createPool(
  { host: env.DB_HOST, port: Number(env.DB_PORT), user: env.DB_USER, password: env.DB_PASSWORD, database: env.DB_NAME, ssl },
  env.DB_TIMEOUTS === "true",
);
let nextId = Number(env.FIRST_ID);

/**
 * @param {number} id
 * @returns {Promise<string>} the outcome
 */
async function request(id) {
  try {
    await transaction(async (query) => {
      await query(`INSERT INTO regent_apps (id) VALUES (${postgres ? "$1" : "?"})`, [id]);
      await sleep(20);
    });
    return "committed";
  } catch (error) {
    return `failed ${String(error).split("\n")[0]}`;
  }
}

/** @param {number} worker */
async function work(worker) {
  for (;;) {
    const id = nextId++;
    if (env.PRINT_STARTS === "true") stdout.write(`${worker} ${id} ${Date.now()} started\n`);
    const outcome = await request(id);
    stdout.write(`${worker} ${id} ${Date.now()} ${outcome}\n`);
    await sleep(randomInt(100, 300));
  }
}

await Promise.all(Array.from({ length: Number(env.WORKERS) }, (_, worker) => work(worker)));
