// Crowd joins as many guests, each of which fetches a page. It prints "ready", and leaves when its
// standard input ends.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/ovnet"
)

func main() {
	count, _ := strconv.Atoi(os.Args[2])
	guests := make([]*ovnet.Net, count)
	each(guests, func(i int) (err error) {
		guests[i], err = ovnet.Join(context.Background(), ovnet.Config{Token: os.Args[1], Hostname: fmt.Sprint("job-", i)})
		if err != nil {
			return err
		}
		conn, err := guests[i].DialContext(context.Background(), "tcp", "web:80")
		if err != nil {
			return err
		}
		defer conn.Close()
		fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
		_, err = io.ReadAll(conn)
		return err
	})
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)
	each(guests, func(i int) error { return guests[i].Close() })
}

func each(guests []*ovnet.Net, f func(i int) error) {
	var all errgroup.Group
	all.SetLimit(16)
	for i := range guests {
		all.Go(func() error { return f(i) })
	}
	if err := all.Wait(); err != nil {
		log.Fatal(err)
	}
}
