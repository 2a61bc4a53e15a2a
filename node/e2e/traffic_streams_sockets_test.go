package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The server of a way passes its socket to TestStreams by a Unix socket. So both ends of a connection run in the test's
// process, where they share a clock, can wait for each other, and know what the other has sent.

func handOverPath(journal string) string { return journal + ".sock" }

// handOverSocket is the server's part. If it fails, the test misses the socket.
func handOverSocket(c net.Conn, key []byte) {
	test, err := net.Dial("unix", handOverPath(os.Getenv(journalEnv)))
	if err != nil {
		fmt.Fprintln(os.Stderr, "hand over:", err)
		return
	}
	defer test.Close() // after c: that tells the test that it has the only descriptor
	defer c.Close()
	writeSocket(test, c, key)
}

// writeSocket sends a short message with the socket of c over a Unix socket. Its reader notices a failure.
func writeSocket(to, c net.Conn, message []byte) {
	raw, _ := c.(*net.TCPConn).SyscallConn()
	_ = raw.Control(func(fd uintptr) { _, _, _ = to.(*net.UnixConn).WriteMsgUnix(message, unix.UnixRights(int(fd)), nil) })
}

// readSocket is the other end of writeSocket.
func readSocket(from net.Conn) (c net.Conn, message string, err error) {
	buf, oob := make([]byte, 32), make([]byte, unix.CmsgSpace(4))
	n, oobLen, _, _, err := from.(*net.UnixConn).ReadMsgUnix(buf, oob)
	if oobLen == 0 {
		return nil, "", cmp.Or(err, io.ErrUnexpectedEOF)
	}
	file := os.NewFile(uintptr(controlValue(oob[:oobLen], unix.SOL_SOCKET, unix.SCM_RIGHTS)), "socket")
	defer file.Close()
	c, err = net.FileConn(file)
	return c, string(buf[:n]), err
}

// serverSockets receives the sockets of the servers.
type serverSockets struct {
	lastKey atomic.Int64
	waiting sync.Map // from a key to a channel for its socket
}

func newServerSockets(t *testing.T, journal string) *serverSockets {
	l, err := net.Listen("unix", handOverPath(journal))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	s := &serverSockets{}
	go serve(l, func(c net.Conn) {
		conn, key, err := readSocket(c)
		_, _ = io.Copy(io.Discard, c) // until the server has closed its descriptor
		if err != nil {
			fmt.Fprintln(os.Stderr, "hand over:", err)
		} else if arrived, ok := s.waiting.LoadAndDelete(key); ok {
			arrived.(chan net.Conn) <- conn
		} else {
			conn.Close()
		}
	})
	return s
}

// connect opens a connection on a way, and returns the client's and the server's socket.
func (s *serverSockets) connect(way *wayLine) (conns [2]*net.TCPConn, err error) {
	client, err := wayCell{wayLine: way, patience: dialPatience}.dial()
	if err != nil {
		return conns, err
	}
	key, arrived := strconv.FormatInt(s.lastKey.Add(1), 10), make(chan net.Conn, 1)
	s.waiting.Store(key, arrived)
	defer s.waiting.Delete(key)
	sendCommand(client, "hand over "+key)
	select {
	case server := <-arrived:
		return [2]*net.TCPConn{client.(framedConn).Conn.(*net.TCPConn), server.(*net.TCPConn)}, nil
	case <-time.After(dialPatience):
		return conns, errors.Join(errors.New("the server has not handed over its socket"), client.Close())
	}
}
