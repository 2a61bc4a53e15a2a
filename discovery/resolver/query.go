package resolver

import (
	"encoding/binary"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	headerLen = 12 // bytes
	// maxUDPSize limits answers over UDP, whatever size the client allows. Longer
	// answers are truncated, and clients repeat the question over TCP.
	maxUDPSize = 4096
	// ednsSize is the UDP size that the server announces to upstreams (RFC 9715 §3.1).
	ednsSize = 1232
)

// A query is a valid question.
type query struct {
	msg  *dns.Msg
	opt  *dns.OPT     // nil: the client does not use EDNS
	name string       // in lower case, without the final dot
	size int          // maximum length of the answer in bytes
	q    dns.Question // as received

	tcpPort uint16    // of the client; 0: it uses UDP
	arrived time.Time // set only if the question is enqueued

	continuesSearch bool // see [searches]

	source   source   // of its answer
	listed   []string // the only names that may be asked in its place; nil: any
	expanded string   // the name in the search domain that has answered; empty: none has
}

// A source is where an answer comes from.
type source uint8

const (
	fromNetworks source = iota // or from the server itself
	fromOutside                // the name servers, or the host's /etc/hosts
	denied                     // the client's list of allowed hosts
	searching                  // that list too, but the client is only searching for a listed name
)

// read parses a message from UDP, or from TCP if tcp is set. If the message is not a
// query, or of an unsupported kind, q is nil and reply is the error to send, if any.
func (c *client) read(packet []byte, tcp bool) (q *query, reply *dns.Msg) {
	const response = 1 << 7 // QR, in the third byte
	if len(packet) < headerLen || packet[2]&response != 0 {
		c.s.stats.malformed.Add(1)
		return nil, nil // answering an answer could start a loop
	}
	if opcode := int(packet[2]>>3) & 0xf; opcode != dns.OpcodeQuery {
		c.s.stats.refused.Add(1)
		return nil, headerOnly(packet, dns.RcodeNotImplemented)
	}
	msg := new(dns.Msg)
	if err := msg.Unpack(packet); err != nil || len(msg.Question) != 1 {
		c.s.stats.malformed.Add(1)
		return nil, headerOnly(packet, dns.RcodeFormatError)
	}
	q = &query{msg: msg, q: msg.Question[0]}
	q.name = directory.CanonicalName(q.q.Name)
	opts := 0
	for _, rr := range msg.Extra {
		if opt, ok := rr.(*dns.OPT); ok {
			opts++
			q.opt = opt
		}
	}
	q.size = dns.MaxMsgSize
	if !tcp {
		q.size = q.udpSize()
	}
	reply = q.refusal(opts)
	if reply != nil {
		c.s.stats.refused.Add(1)
		return nil, reply
	}
	return q, nil
}

// newQuery returns a question of the node itself.
func newQuery(fqdn string, qtype uint16) *query {
	msg := new(dns.Msg).SetQuestion(fqdn, qtype)
	return &query{msg: msg, name: directory.CanonicalName(fqdn), q: msg.Question[0]}
}

// named returns q for another name.
func (q *query) named(fqdn string) *query {
	other := *q
	other.q.Name = fqdn
	return &other
}

// otherFamily returns q for AAAA if it asks for A, and the reverse.
func (q *query) otherFamily() *query {
	other := *q
	other.q.Qtype = dns.TypeA + dns.TypeAAAA - q.q.Qtype
	return &other
}

// validates reports whether the client checks DNSSEC signatures, and so needs answers as they are.
func (q *query) validates() bool { return q.opt != nil && q.opt.Do() }

func (q *query) asksAddress() bool { return q.q.Qtype == dns.TypeA || q.q.Qtype == dns.TypeAAAA }

// refusal returns the error for questions of an unsupported kind, otherwise nil.
func (q *query) refusal(opts int) *dns.Msg {
	switch {
	case opts > 1: // RFC 6891 §6.1.1
		return q.failure(dns.RcodeFormatError)
	case opts == 1 && q.opt.Version() != 0: // RFC 6891 §6.1.3
		return q.failure(dns.RcodeBadVers)
	case q.q.Qclass != dns.ClassINET:
		return q.failure(dns.RcodeRefused)
	}
	switch q.q.Qtype {
	case dns.TypeNone, dns.TypeOPT, dns.TypeTSIG, dns.TypeTKEY:
		return q.failure(dns.RcodeFormatError)
	case dns.TypeAXFR, dns.TypeIXFR, dns.TypeMAILA, dns.TypeMAILB:
		return q.failure(dns.RcodeRefused)
	}
	return nil
}

// udpSize returns the maximum length of an answer over UDP, in bytes.
func (q *query) udpSize() int {
	if q.opt == nil {
		return dns.MinMsgSize
	}
	return min(max(int(q.opt.UDPSize()), dns.MinMsgSize), maxUDPSize)
}

// reply returns an empty answer to q.
func (q *query) reply() *dns.Msg {
	m := new(dns.Msg)
	m.SetReply(q.msg)
	m.RecursionAvailable = true
	if q.opt != nil {
		opt := &dns.OPT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeOPT}}
		opt.SetUDPSize(ednsSize)
		if q.opt.Do() {
			opt.SetDo() // RFC 3225 §3 requires it; no records here are signed
		}
		m.Extra = append(m.Extra, opt)
	}
	return m
}

// failure returns an answer that has only a code. Like Docker's it does not offer
// recursion.
func (q *query) failure(rcode int) *dns.Msg {
	m := q.reply()
	m.Rcode, m.RecursionAvailable = rcode, false
	return m
}

// headerOnly answers a message of which only the header was readable.
func headerOnly(packet []byte, rcode int) *dns.Msg {
	m := new(dns.Msg)
	m.Id = binary.BigEndian.Uint16(packet)
	m.Response = true
	m.Opcode = int(packet[2]>>3) & 0xf
	m.RecursionDesired = packet[2]&1 != 0
	m.Rcode = rcode
	return m
}

// pack encodes m, truncated to size. It uses out if there is room. If an upstream's
// answer cannot be encoded it returns SERVFAIL, and nil if that fails too.
func pack(m *dns.Msg, size int, out []byte) []byte {
	m.Truncate(size)
	if packed, err := m.PackBuffer(out[:cap(out)]); err == nil {
		return packed
	}
	failed := new(dns.Msg)
	failed.SetRcode(m, dns.RcodeServerFailure)
	packed, err := failed.PackBuffer(out[:cap(out)])
	if err != nil {
		return nil
	}
	return packed
}
