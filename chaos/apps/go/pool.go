package main

import (
	"database/sql"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func openPool(postgres, timeouts bool, options []string) (*sql.DB, error) {
	address := net.JoinHostPort(os.Getenv("DB_HOST"), os.Getenv("DB_PORT"))
	user, password, name := os.Getenv("DB_USER"), os.Getenv("DB_PASSWORD"), os.Getenv("DB_NAME")
	if postgres {
		dsn := url.URL{Scheme: "postgres", User: url.UserPassword(user, password), Host: address, Path: name}
		if timeouts {
			options = append(options, "connect_timeout=2")
		}
		dsn.RawQuery = strings.Join(options, "&")
		return sql.Open("pgx", dsn.String())
	}
	dsn := fmt.Sprintf("%s:%s@tcp(%s)/%s", user, password, address, name)
	if timeouts {
		options = append(options, "timeout=2s&readTimeout=3s&writeTimeout=3s")
	}
	return sql.Open("mysql", dsn+"?"+strings.Join(options, "&"))
}
