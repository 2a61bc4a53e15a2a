// Postgres uses the service "db" with pgx. It is a module of its own, so that ovnd does not depend
// on a database driver.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/ovnd/ovnd/ovnet"
)

func main() {
	ctx := context.Background()
	n, err := ovnet.Join(ctx, ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
	check(err)
	defer n.Close()

	cfg, err := pgx.ParseConfig("postgres://postgres@db/postgres")
	check(err)
	cfg.DialFunc, cfg.LookupFunc = n.DialContext, n.Resolver().LookupHost
	db, err := pgx.ConnectConfig(ctx, cfg)
	check(err)
	defer db.Close(ctx)

	_, err = db.Exec(ctx, "create temporary table numbers (n bigint)")
	check(err)
	const count = 500_000
	_, err = db.CopyFrom(ctx, pgx.Identifier{"numbers"}, []string{"n"}, pgx.CopyFromSlice(count, func(i int) ([]any, error) { return []any{i}, nil }))
	check(err)
	rows, _ := db.Query(ctx, "select n from numbers")
	var number, sum int64
	_, err = pgx.ForEachRow(rows, []any{&number}, func() error { sum += number; return nil })
	check(err)
	fmt.Println("sum", sum)

	// A cancel request is a second connection, to the RemoteAddr of the first.
	time.AfterFunc(500*time.Millisecond, func() { check(db.PgConn().CancelRequest(ctx)) })
	_, err = db.Exec(ctx, "select pg_sleep(60)")
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		fmt.Println("canceled", refusal.Code)
	}

	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	_, err = db.Exec(short, "select pg_sleep(60)")
	fmt.Println("timeout", pgconn.Timeout(err))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
