package claimtest

import (
	"io"
	"net"
	"testing"
	"time"
)

// Evicts opens one more connection to a TCP address than the server's limit for one client, sends greeting on each,
// and leaves them idle. It fails the test unless the server closes one before its timeout could have ended any.
func Evicts(t *testing.T, addr string, greeting []byte, limit int, timeout time.Duration) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	closed := make(chan time.Time, limit+1)
	for range limit + 1 {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = conn.Write(greeting) // the read fails too
		go func() {
			_, _ = io.Copy(io.Discard, conn) // an eviction may be a reset
			closed <- time.Now()
		}()
	}
	select {
	case at := <-closed:
		if at.Before(deadline) {
			return
		}
	case <-time.After(time.Until(deadline)):
	}
	t.Errorf("the server has kept %d idle connections of one address for %v", limit+1, timeout)
}
