package traffic

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
)

// dialTCP connects to an address of the sink, through the proxy if there is one.
func (s *Spec) dialTCP(ctx context.Context, d *net.Dialer, to netip.AddrPort) (*net.TCPConn, error) {
	if !s.SOCKS.IsValid() {
		conn, err := d.DialContext(ctx, "tcp", to.String())
		if err != nil {
			return nil, err
		}
		return conn.(*net.TCPConn), nil
	}
	conn, err := d.DialContext(ctx, "tcp", s.SOCKS.String())
	if err != nil {
		return nil, err
	}
	defer onEnd(ctx, func() { _ = conn.Close() })()
	if err := connectSOCKS(conn, netip.AddrPortFrom(s.SOCKSTo, to.Port())); err != nil {
		_ = conn.Close() // the first error is more specific
		return nil, err
	}
	return conn.(*net.TCPConn), nil
}

// connectSOCKS asks the proxy to open a connection.
func connectSOCKS(conn io.ReadWriter, to netip.AddrPort) error {
	if _, err := conn.Write(socksRequest(to)); err != nil {
		return err
	}
	var answer [socksAnswerLen]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("proxy: %w", err)
	}
	_, err := afterSOCKS(answer[:])
	return err
}

// socksRequest returns the greeting and the connection request (RFC 1928 §3 and §4)
// in one message, without credentials.
func socksRequest(to netip.AddrPort) []byte {
	const version, connect, ipv4 = 5, 1, 1
	addr := to.Addr().As4() // the benchmarks' overlays use IPv4
	request := append([]byte{version, 1, 0, version, connect, 0, ipv4}, addr[:]...)
	return binary.BigEndian.AppendUint16(request, to.Port())
}

// socksAnswerLen is the length in bytes of the proxy's answers to both.
const socksAnswerLen = 2 + 10

// afterSOCKS checks the proxy's answers and returns the data after them.
func afterSOCKS(b []byte) ([]byte, error) {
	if len(b) < socksAnswerLen || b[1] != 0 || b[3] != 0 {
		return nil, errors.New("the proxy refused the connection")
	}
	return b[socksAnswerLen:], nil
}
