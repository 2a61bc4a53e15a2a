package e2e

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"
)

// The server and the clients of the tests of ovnd.client-address.

const (
	overlayOnlyPort = "7210"
	// lateQuestion is whoQuestion with an answer after answerDelay.
	lateQuestion = "late?"
)

// clientEchoMain greets each TCP client with its address, and echoes. UDP clients have to ask for their address.
func clientEchoMain() {
	listen := func(family, host, port string) {
		addr := net.JoinHostPort(host, cmp.Or(os.Getenv("PORT_"+port), port))
		l, err := net.Listen("tcp"+family, addr)
		socket, udpErr := net.ListenPacket("udp"+family, addr)
		if err := errors.Join(err, udpErr); err != nil {
			fatal(err)
		}
		go echoDatagrams(socket)
		go serve(l, func(c net.Conn) {
			fmt.Fprintln(c, c.RemoteAddr())
			_, _ = io.Copy(c, c)
		})
	}
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if ip := a.(*net.IPNet).IP.String(); strings.HasPrefix(ip, "10.10.") {
			listen("4", ip, overlayOnlyPort)
		}
	}
	listen("4", "", onlyIPv4Port)
	listen("", "", bothFamiliesPort)
	select {}
}

func echoDatagrams(c net.PacketConn) {
	for buf := make([]byte, 1<<16); ; {
		n, client, err := c.ReadFrom(buf)
		tell := func() { _, _ = c.WriteTo([]byte(client.String()), client) }
		switch {
		case err != nil:
			fatal(err)
		case string(buf[:n]) == whoQuestion:
			tell()
		case string(buf[:n]) == lateQuestion:
			time.AfterFunc(answerDelay, tell)
		default:
			_, _ = c.WriteTo(buf[:n], client)
		}
	}
}

// A meshClient opens flows from a network namespace.
type meshClient struct {
	inside func(func() error) error
	net.Dialer
	local netip.AddrPort // may be zero
}

// from returns the client with a fixed source.
func (c meshClient) from(local string) meshClient {
	c.local, c.Control = netip.MustParseAddrPort(local), reuseAddr
	return c
}

func (c meshClient) dial(proto, to string) (conn net.Conn, err error) {
	if c.local.IsValid() {
		c.LocalAddr = map[string]net.Addr{"tcp": net.TCPAddrFromAddrPort(c.local), "udp": net.UDPAddrFromAddrPort(c.local)}[proto]
	}
	c.Timeout = cmp.Or(c.Timeout, dialPatience)
	err = c.inside(func() error {
		conn, err = c.Dial(proto, to)
		return err
	})
	return conn, err
}

// A seenFlow is an open flow, with the source that its server sees.
type seenFlow struct {
	net.Conn
	seen netip.AddrPort
	rest io.Reader // of TCP, after the greeting
}

func (c meshClient) open(proto, to string) (f seenFlow, err error) {
	if f.Conn, err = c.dial(proto, to); err != nil {
		return f, err
	}
	var text []byte
	if proto == "udp" {
		text, err = roundTrip(f.Conn, []byte(whoQuestion), echoPause)
	} else {
		_ = f.SetDeadline(time.Now().Add(dialPatience))
		r := bufio.NewReader(f.Conn)
		text, _, err = r.ReadLine()
		f.rest = r
	}
	if err == nil {
		f.seen, err = netip.ParseAddrPort(string(text))
	}
	if err != nil {
		f.Close()
	}
	return f, err
}

// expectSeen checks that the server sees the client's port at an address. "" stands for the client's own.
func (c meshClient) expectSeen(proto, to, addr string) error {
	f, err := c.open(proto, to)
	if err != nil {
		return err
	}
	defer f.Close()
	own := localAddr(f)
	if f.seen.Addr().String() != cmp.Or(addr, own.Addr().String()) || f.seen.Port() != own.Port() {
		return fmt.Errorf("%s to %s: the server sees %s as %s", proto, to, own, f.seen)
	}
	return nil
}

// echoToEnd sends random bytes and half-closes. The server has to return prefix and those bytes.
func (f seenFlow) echoToEnd(prefix []byte, size int) error {
	defer f.Close()
	sent := make([]byte, size)
	rand.Read(sent)
	_ = f.SetDeadline(time.Now().Add(exchangePatience))
	go func() {
		_, _ = f.Write(sent) // the read fails too
		_ = f.Conn.(*net.TCPConn).CloseWrite()
	}()
	got, err := io.ReadAll(f.rest)
	if rest, ok := bytes.CutPrefix(got, prefix); err != nil || !ok || !bytes.Equal(rest, sent) {
		return fmt.Errorf("%d of %d bytes came back, and begin with %.52q instead of %q: %w", len(got), len(prefix)+size, got, prefix, err)
	}
	return nil
}
