package channel

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
)

func (n *node) openGranted(addr, from, token string) (*Conn, error) {
	return OpenGranted(n.t.Context(), must(net.Dial("tcp", addr)), tlsOf(must(n.ca.Worker(from))), "w", token)
}

func TestGrants(t *testing.T) {
	n := startNode(t, errors.New("no remote access"))
	grant, revoked := n.cfg.Grants.Issue("w3"), n.cfg.Grants.Issue("w3")
	revoked.Revoke()
	expectRefusal := func(what, from, token string) {
		if _, err := n.openGranted(n.addr, from, token); err == nil || err.Error() != errNoGrant.Error() {
			t.Errorf("%s: %v", what, err)
		}
	}
	expectRefusal("another node", "w2", grant.Token)
	expectRefusal("a revoked grant", "w3", revoked.Token)
	client := must(n.openGranted(n.addr, "w3", grant.Token))
	server := must(grant.Wait(t.Context()))
	expectRefusal("a second connection", "w3", grant.Token)
	grant.Revoke()
	must(io.WriteString(server, "data"))
	if err := server.CloseWrite(); err != nil || string(must(io.ReadAll(client))) != "data" {
		t.Errorf("the connection does not carry the data: %v", err)
	}
}

func TestGrantOnOtherPort(t *testing.T) {
	n, ln := startNode(t, nil), must(net.Listen("tcp", "127.0.0.1:0"))
	defer ln.Close()
	grant, left := n.cfg.Grants.Issue("w3"), make(chan net.Conn, 2)
	take := func() {
		left <- n.TakeGranted(must(ln.Accept()), func() (*tls.Config, error) { return tlsOf(must(n.ca.Worker("w"))), nil })
	}
	go take()
	config := tlsOf(must(n.ca.Manager("m")))
	config.NextProtos = []string{protocol, grantProtocol}
	go tls.Client(must(net.Dial("tcp", ln.Addr().String())), config).Handshake()
	(<-left).Close() // a manager gets no API there
	go take()
	must(n.openGranted(ln.Addr().String(), "w3", grant.Token))
	must(grant.Wait(t.Context())).Close()
}
