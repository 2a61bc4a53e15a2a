// Userprogram stands for a user's programs on a laptop, and builds for every system:
//
//	userprogram get URL          prints the answer; it obeys HTTP_PROXY
//	userprogram udp ADDR TEXT    sends datagrams until one is answered, and prints the answer
//	userprogram lookup DNS NAME  prints the addresses that a name server has for a name
//	userprogram serve ADDR TEXT  answers HTTP requests and datagrams with TEXT
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"
)

func main() {
	args := append(os.Args[2:], "")
	commands := map[string]func(a, b string) error{"get": get, "udp": udp, "lookup": lookup, "serve": serve}
	if err := commands[os.Args[1]](args[0], args[1]); err != nil {
		log.Fatal(err)
	}
}

func get(url, _ string) error {
	resp, err := http.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	fmt.Println("status:", resp.StatusCode)
	_, err = io.Copy(os.Stdout, resp.Body)
	return err
}

func udp(addr, text string) error {
	c, err := net.Dial("udp", addr)
	if err != nil {
		return err
	}
	buf := make([]byte, 2000)
	for range 60 {
		_, _ = io.WriteString(c, text)
		_ = c.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
		if n, err := c.Read(buf); err == nil {
			_, err = os.Stdout.Write(buf[:n])
			return err
		}
	}
	return os.ErrDeadlineExceeded
}

func lookup(server, name string) error {
	r := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, server) }}
	addrs, err := r.LookupNetIP(context.Background(), "ip4", name)
	fmt.Println(addrs)
	return err
}

func serve(addr, text string) error {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	datagrams, err := net.ListenPacket("udp", addr)
	if err != nil {
		return err
	}
	go func() {
		for buf := make([]byte, 2000); ; {
			if _, from, err := datagrams.ReadFrom(buf); err == nil {
				_, _ = datagrams.WriteTo([]byte(text), from)
			}
		}
	}()
	fmt.Println("serving")
	return http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) }))
}
