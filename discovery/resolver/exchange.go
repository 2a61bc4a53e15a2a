package resolver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// After maxBogus wrong answers, which look like attempts to guess the ID, the question
// is sent over TCP, where guessing is harder.
const maxBogus = 16

var (
	errBogus    = errors.New("too many wrong answers")
	errNoAnswer = errors.New("the server has no answer")
)

// An upstreamQuery is the client's question in the form for one upstream.
type upstreamQuery struct {
	msg   *dns.Msg
	wire  []byte
	plain []byte // the same without EDNS; nil if wire has no EDNS
}

// forUpstream returns a query with the client's question and flags, and a new ID.
func (q *query) forUpstream(edns bool) (*upstreamQuery, error) {
	var id [2]byte
	_, _ = rand.Read(id[:]) // never fails
	m := new(dns.Msg)
	m.Id = binary.BigEndian.Uint16(id[:])
	m.Question = []dns.Question{q.q}
	m.RecursionDesired = q.msg.RecursionDesired
	m.CheckingDisabled = q.msg.CheckingDisabled
	m.AuthenticatedData = q.msg.AuthenticatedData
	wire, err := m.Pack()
	if err != nil || !edns {
		return &upstreamQuery{msg: m, wire: wire}, err
	}
	plain := wire
	m.SetEdns0(ednsSize, q.validates())
	wire, err = m.Pack()
	return &upstreamQuery{msg: m, wire: wire, plain: plain}, err
}

// exchange sends the question to the server. If the server does not support EDNS,
// exchange repeats the question without it. If the answer is truncated and TCP fails,
// it repeats the question with EDNS, which allows longer answers over UDP.
func (ns *nameServer) exchange(ctx context.Context, q *query) (*dns.Msg, error) {
	if ns.inside != nil {
		return ns.inside.exchange(ctx, ns.addr, ns.timeout, q)
	}
	ctx, cancel := context.WithTimeout(ctx, ns.timeout)
	defer cancel()
	edns := q.opt != nil
	answer, err := ns.exchangeOnce(ctx, q, edns)
	switch {
	case err != nil:
		return nil, err
	case edns && rejectsEDNS(answer):
		answer, err = ns.exchangeOnce(ctx, q, false)
	case !edns && answer.Truncated:
		if longer, err := ns.exchangeOnce(ctx, q, true); err == nil && longer.Rcode == answer.Rcode && !longer.Truncated {
			answer = longer
		}
	}
	if err != nil {
		return nil, err
	}
	if isFailure(answer.Rcode) {
		return nil, errNoAnswer
	}
	return answer, nil
}

// isFailure reports whether a server had no answer, so that the next one must be tried.
func isFailure(rcode int) bool {
	switch rcode {
	case dns.RcodeServerFailure, dns.RcodeRefused, dns.RcodeNotImplemented, dns.RcodeFormatError, dns.RcodeBadVers:
		return true
	}
	return false
}

// isReferral reports whether an answer says nothing about the name, because its server does not recurse. The C
// library then asks the next server.
func isReferral(m *dns.Msg) bool {
	return m.Rcode == dns.RcodeSuccess && len(m.Answer) == 0 && !m.Authoritative && !m.RecursionAvailable
}

// rejectsEDNS reports whether an answer comes from a server without EDNS, or with
// another version of it (RFC 6891 §7, §6.1.3).
func rejectsEDNS(answer *dns.Msg) bool {
	switch answer.Rcode {
	case dns.RcodeFormatError, dns.RcodeNotImplemented, dns.RcodeBadVers:
		return true
	}
	return false
}

// exchangeOnce sends the question over UDP and, if the answer is truncated, over TCP. With use-vc it skips UDP.
func (ns *nameServer) exchangeOnce(ctx context.Context, q *query, edns bool) (*dns.Msg, error) {
	ask, err := q.forUpstream(edns)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoAnswer, err) // this would fail for any server
	}
	if ns.useVC {
		return ns.overTCP(ctx, ask)
	}
	answer, err := ns.overUDP(ctx, ask)
	truncated := err == nil && answer.Truncated
	if errors.Is(err, errBogus) || truncated {
		if long, tcpErr := ns.overTCP(ctx, ask); tcpErr == nil {
			return long, nil
		}
	}
	return answer, err
}

// overUDP sends a query from a new socket and returns the first answer that matches. It
// repeats the query after a quarter of the timeout, and after two thirds without EDNS,
// which some servers and firewalls drop. It repeats nothing to a server that is only behind.
func (ns *nameServer) overUDP(ctx context.Context, ask *upstreamQuery) (*dns.Msg, error) {
	conn, err := ns.dial(ctx, "udp", ns.addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	buf := make([]byte, maxQuery)
	bogus := 0
	sends := [...][]byte{ask.wire, ask.wire, ask.wire}
	if ask.plain != nil {
		sends[len(sends)-1] = ask.plain
	}
	// The times count from the start, so that a pause of this process does not push the last query beyond the timeout.
	began, ends := time.Now(), [len(sends)]time.Duration{ns.timeout / 4, ns.timeout * 2 / 3, ns.timeout}
	for i, wire := range sends {
		if i == 0 || !ns.health.isBehind(began) {
			if _, err := conn.Write(wire); err != nil {
				return nil, err
			}
		}
		_ = conn.SetReadDeadline(began.Add(ends[i]))
		answer, err := ns.readAnswer(conn, ask.msg, buf, &bogus)
		if answer != nil || !isTimeout(err) {
			return answer, err
		}
	}
	return nil, context.DeadlineExceeded
}

// readAnswer reads until it gets an answer to ask. It counts all others in bogus.
func (ns *nameServer) readAnswer(conn net.Conn, ask *dns.Msg, buf []byte, bogus *int) (*dns.Msg, error) {
	const truncated = 1 << 1 // TC, in the third byte
	for {
		n, err := conn.Read(buf)
		if err != nil {
			return nil, err
		}
		if n == len(buf) {
			buf[2] |= truncated // we truncate it
		}
		if answer := parseAnswer(ask, buf[:n]); answer != nil {
			return answer, nil
		}
		ns.stats.bogus.Add(1)
		*bogus++
		if *bogus == maxBogus {
			return nil, errBogus
		}
	}
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.As(err, &timeout) && timeout.Timeout()
}

func (ns *nameServer) overTCP(ctx context.Context, ask *upstreamQuery) (*dns.Msg, error) {
	conn, err := ns.dial(ctx, "tcp", ns.addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	frame := append(binary.BigEndian.AppendUint16(nil, uint16(len(ask.wire))), ask.wire...)
	if _, err := conn.Write(frame); err != nil {
		return nil, err
	}
	var length [2]byte
	if _, err := io.ReadFull(conn, length[:]); err != nil {
		return nil, err
	}
	buf := make([]byte, binary.BigEndian.Uint16(length[:]))
	if _, err := io.ReadFull(conn, buf); err != nil {
		return nil, err
	}
	answer := parseAnswer(ask.msg, buf)
	if answer == nil {
		ns.stats.bogus.Add(1)
		return nil, errBogus
	}
	return answer, nil
}

// parseAnswer returns packet if it answers ask, otherwise nil.
func parseAnswer(ask *dns.Msg, packet []byte) *dns.Msg {
	m := new(dns.Msg)
	err := m.Unpack(packet)
	broken := err != nil && !m.Truncated
	if broken || !answers(ask, m) {
		return nil
	}
	return m
}

// answers reports whether m answers ask. An error need not repeat the question, since
// the server may have been unable to read it.
func answers(ask, m *dns.Msg) bool {
	if m.Id != ask.Id || !m.Response || m.Opcode != dns.OpcodeQuery {
		return false
	}
	if len(m.Question) == 0 && m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return true
	}
	if len(m.Question) != 1 {
		return false
	}
	got, want := m.Question[0], ask.Question[0]
	return got.Qtype == want.Qtype && got.Qclass == want.Qclass && strings.EqualFold(got.Name, want.Name)
}
