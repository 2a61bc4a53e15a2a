// Command stall is both ends of connections that stop reading.
//
//	stall serve ADDR
//	stall download|upload COUNT ADDR
//
// A client opens COUNT connections, lets them fill, fetches 8 MiB by one more, prints the result and waits.
package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

const fetchSize = 8 << 20

var data = make([]byte, 64<<10)

func main() {
	if os.Args[1] == "serve" {
		log.Fatal(serve(os.Args[2]))
	}
	count, _ := strconv.Atoi(os.Args[2])
	var held []net.Conn
	for range count {
		if c, err := open(os.Args[3], os.Args[1][0]); err == nil {
			held = append(held, c)
		}
	}
	for last := int64(-1); last != written.Load(); time.Sleep(time.Second) {
		last = written.Load()
	}
	began := time.Now()
	fmt.Printf("held %d, next client: %v after %v\n", len(held), fetch(os.Args[3]), time.Since(began))
	time.Sleep(time.Hour)
	fmt.Println(len(held)) // keeps them from the garbage collector
}

// open sends a request of one byte, and waits for the first byte of the answer.
func open(addr string, request byte) (net.Conn, error) {
	c, err := net.DialTimeout("tcp", addr, 20*time.Second)
	if err != nil {
		return nil, err
	}
	limitBuffers(c)
	_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
	_, _ = c.Write([]byte{request}) // the read fails too
	if _, err := c.Read(make([]byte, 1)); err != nil {
		c.Close()
		return nil, err
	}
	if request == 'u' {
		go flood(c)
	}
	return c, nil
}

// limitBuffers keeps the test from using up the machine's memory for TCP.
func limitBuffers(c net.Conn) {
	_ = c.(*net.TCPConn).SetReadBuffer(64 << 10)
	_ = c.(*net.TCPConn).SetWriteBuffer(64 << 10)
}

var written atomic.Int64

func flood(c net.Conn) {
	for {
		if _, err := c.Write(data); err != nil {
			return
		}
		written.Add(1)
	}
}

func fetch(addr string) any {
	c, err := open(addr, 'f')
	if err == nil {
		_, err = io.CopyN(io.Discard, c, fetchSize)
	}
	if err != nil {
		return err
	}
	return "served"
}

func serve(addr string) error {
	ln, err := net.Listen("tcp", addr)
	for err == nil {
		var c net.Conn
		if c, err = ln.Accept(); err == nil {
			go answer(c)
		}
	}
	return err
}

func answer(c net.Conn) {
	defer c.Close()
	limitBuffers(c)
	request := make([]byte, 1)
	if _, err := c.Read(request); err != nil {
		return
	}
	_, _ = c.Write(request)
	if request[0] == 'u' {
		time.Sleep(time.Hour)
	}
	flood(c)
}
