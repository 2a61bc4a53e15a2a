package dataplane

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Docker node reaches a task at the published port, any other node at the task's
// own port.
func TestPublishedForDocker(t *testing.T) { testPublishedForDocker(t, 1500) }

// The task learns the MTU although its packets have had their port changed.
func TestPublishedForDockerOnNarrowLink(t *testing.T) { testPublishedForDocker(t, 1300) }

func testPublishedForDocker(t *testing.T, linkMTU int) {
	w := twoNodes(t, linkMTU, false)
	w.network("ingress", 4096, 1450, "10.0.0.0/24")
	client := w.nodes[0].sandbox("client", "ingress", "10.0.0.2/24")
	task := w.nodes[1].sandbox("task", "ingress", "10.0.0.3/24")
	w.publish("ingress", func(s *directory.Snapshot) {
		s.Ingress = true
		ep, _ := s.Endpoints.Get(task.addr)
		published := *ep
		published.Ports = []directory.Port{
			{Published: 8080, Target: 80}, {Published: 8081, Target: 80}, {Protocol: directory.UDP, Published: 5353, Target: 53},
		}
		s.Endpoints = s.Endpoints.With(task.addr, &published)
	})
	echoes(t, task)

	client.refused(t, task.addr, 8080) // not a Docker node
	// On a narrow link the task would learn the MTU from this connection.
	if linkMTU == 1500 {
		client.echoed(t, "tcp", task.addr, 80)
	}
	w.publish("ingress", func(s *directory.Snapshot) { s.Peers[w.nodes[0].addr] = "5cd547ec3efb" })
	client.echoed(t, "tcp", task.addr, 8080)
	client.echoed(t, "udp", task.addr, 5353)
	client.refused(t, task.addr, 8081)
	w.checkLedgers()
}

// echoes answers with the received data at TCP port 80 and UDP port 53.
func echoes(t *testing.T, sb *sandbox) {
	t.Helper()
	var l net.Listener
	var u *net.UDPConn
	if err := sb.host.Do(func() (err error) {
		if l, err = net.Listen("tcp", ":80"); err != nil {
			return err
		}
		u, err = net.ListenUDP("udp", &net.UDPAddr{Port: 53})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = l.Close(), u.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c) // until the client closes the connection
			}()
		}
	}()
	go func() {
		b := make([]byte, 2000)
		for {
			n, from, err := u.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			_, _ = u.WriteToUDPAddrPort(b[:n], from)
		}
	}()
}

func (sb *sandbox) dial(network string, addr netip.Addr, port uint16) (c net.Conn, err error) {
	return c, sb.host.Do(func() (err error) {
		c, err = net.DialTimeout(network, netip.AddrPortFrom(addr, port).String(), testTimeout)
		return err
	})
}

// echoed sends data, with TCP as super-packets, and fails the test if other data
// returns.
func (sb *sandbox) echoed(t *testing.T, network string, addr netip.Addr, port uint16) {
	t.Helper()
	c, err := sb.dial(network, addr, port)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	sent := make([]byte, 1000)
	if network == "tcp" {
		sent = make([]byte, 1<<20)
	}
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	go func() { _, _ = c.Write(sent) }() // an error shows in the answer
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%s port %d: error %v, same data returned: %t", network, port, err, bytes.Equal(got, sent))
	}
}

func (sb *sandbox) refused(t *testing.T, addr netip.Addr, port uint16) {
	t.Helper()
	c, err := sb.dial("tcp", addr, port)
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("port %d: %v, want ECONNREFUSED", port, err)
	}
	if err == nil {
		c.Close()
	}
}

func TestDockersOtherPacketsAreUnchanged(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func(s *directory.Snapshot) { s.Ingress, s.Peers[n2] = true, "0123456789ab" })
		r.port("a", "10.0.0.2", PortConfig{}) // the directory does not have it yet
		r.receive("n2", udpIn, "gre 10.0.0.20 > 10.0.0.2")
		r.expect("a: "+udpIn, "a: gre 10.0.0.20 > 10.0.0.2")
	})
}
