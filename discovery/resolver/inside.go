package resolver

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// An Inside describes name servers that can be reached only from the client's own
// network namespace, such as the resolver of a container engine. They replace the
// host's name servers for all names that the networks do not have, unless none of them
// responds.
type Inside struct {
	// Conn is an unconnected UDP socket of that namespace. [Server.Serve] closes it.
	Conn    net.PacketConn
	Servers []netip.AddrPort // in order, at most three
}

// An insideClient sends questions to the servers of an Inside. It uses one socket for
// all questions.
type insideClient struct {
	Inside

	mu      sync.Mutex
	waiting map[insideQuestion]chan *dns.Msg
}

// An insideQuestion identifies a question, so that its answer can be recognised.
type insideQuestion struct {
	server netip.AddrPort
	id     uint16
}

func newInsideClient(in *Inside) *insideClient {
	if in == nil {
		return nil
	}
	return &insideClient{Inside: *in, waiting: make(map[insideQuestion]chan *dns.Msg)}
}

// receive passes answers to the goroutines that wait for them, until the socket is
// closed.
func (i *insideClient) receive(s *Server) {
	buf := make([]byte, maxUDPSize)
	for {
		n, from, err := i.Conn.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // a server's port is closed: the question times out, or goes to the next server
		}
		answer := new(dns.Msg)
		if answer.Unpack(buf[:n]) != nil && !answer.Truncated {
			s.stats.bogus.Add(1)
			continue
		}
		i.mu.Lock()
		waiting := i.waiting[insideQuestion{serving.AddrPort(from), answer.Id}]
		i.mu.Unlock()
		select {
		case waiting <- answer: // waiting is nil, and blocks, if no goroutine waits
		default:
			s.stats.bogus.Add(1)
		}
	}
}

// exchange sends the question to one server, the second time without EDNS.
func (i *insideClient) exchange(ctx context.Context, server netip.AddrPort, timeout time.Duration, q *query) (*dns.Msg, error) {
	ask, err := q.forUpstream(true)
	if err != nil {
		return nil, err
	}
	// The server is on this machine, so answers up to this size do not need TCP.
	ask.msg.IsEdns0().SetUDPSize(maxUDPSize)
	ask.wire, _ = ask.msg.Pack() // forUpstream has packed it with another size
	received, done, err := i.expect(insideQuestion{server, ask.msg.Id})
	if err != nil {
		return nil, err
	}
	defer done()
	for _, wire := range [][]byte{ask.wire, ask.plain} {
		if _, err := i.Conn.WriteTo(wire, net.UDPAddrFromAddrPort(server)); err != nil {
			return nil, err
		}
		select {
		case answer := <-received:
			if !rejectsEDNS(answer) {
				return checkAnswer(ask.msg, answer)
			}
		case <-time.After(timeout / 2):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return nil, context.DeadlineExceeded
}

// expect registers a question until done is called.
func (i *insideClient) expect(key insideQuestion) (received <-chan *dns.Msg, done func(), err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.waiting[key] != nil {
		return nil, nil, errNoAnswer // two questions have the same random ID: the client repeats its question
	}
	answer := make(chan *dns.Msg, 1)
	i.waiting[key] = answer
	return answer, func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		delete(i.waiting, key)
	}, nil
}

// checkAnswer returns answer, or an error if it does not answer ask.
func checkAnswer(ask, answer *dns.Msg) (*dns.Msg, error) {
	if !answers(ask, answer) || isFailure(answer.Rcode) {
		return nil, errNoAnswer
	}
	return answer, nil
}
