// Command client runs database/sql with pgx or go-sql-driver. See ../README.md for the input and output.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

type client struct {
	pool     *sql.DB
	insert   string
	timeouts bool
	lastID   atomic.Int64
}

func main() {
	postgres, timeouts := os.Getenv("DB_ENGINE") == "postgres", os.Getenv("DB_TIMEOUTS") == "true"
	pool, err := openPool(postgres, timeouts, tlsOptions(postgres))
	if err != nil {
		log.Fatalf("open the pool: %v", err)
	}
	c := &client{pool: pool, insert: "INSERT INTO regent_apps (id) VALUES (?)", timeouts: timeouts}
	if postgres {
		c.insert = "INSERT INTO regent_apps (id) VALUES ($1)"
	}
	c.lastID.Store(envInt("FIRST_ID") - 1)
	for worker := range envInt("WORKERS") {
		go c.work(worker)
	}
	select {}
}

func tlsOptions(postgres bool) []string {
	switch {
	case os.Getenv("DB_TLS") != "true":
		return nil
	case postgres:
		return []string{"sslmode=require"}
	default:
		return []string{"tls=skip-verify"}
	}
}

func (c *client) work(worker int64) {
	for {
		id, outcome := c.lastID.Add(1), "committed"
		if os.Getenv("PRINT_STARTS") == "true" {
			fmt.Println(worker, id, time.Now().UnixMilli(), "started")
		}
		if err := c.request(context.Background(), id); err != nil {
			outcome = "failed " + strings.Join(strings.Fields(err.Error()), " ")
		}
		fmt.Println(worker, id, time.Now().UnixMilli(), outcome)
		time.Sleep(100*time.Millisecond + rand.N(200*time.Millisecond))
	}
}

func (c *client) request(ctx context.Context, id int64) error {
	if c.timeouts {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
	}
	tx, err := c.pool.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // Does nothing after Commit.
	if _, err := tx.ExecContext(ctx, c.insert, id); err != nil {
		return err
	}
	time.Sleep(20 * time.Millisecond)
	return tx.Commit()
}

func envInt(name string) int64 {
	value, err := strconv.ParseInt(os.Getenv(name), 10, 64)
	if err != nil {
		log.Fatalf("read %s: %v", name, err)
	}
	return value
}
