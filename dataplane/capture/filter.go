package capture

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

// A Filter selects IP packets.
type Filter struct{ match func(*headers) bool }

// headers are the parts of a packet that filters check. The end of the packet may be
// missing.
type headers struct {
	src, dst     netip.Addr
	protocol     uint8
	length       int // of the whole packet, in bytes
	ports        bool
	sport, dport uint16
	transport    []byte // nil for a fragment without it
}

// Match reports whether the filter selects an IP packet, whose end may be missing. The
// zero Filter selects all.
func (f Filter) Match(packet []byte) bool {
	if f.match == nil {
		return true
	}
	h, ok := parseHeaders(packet)
	return ok && f.match(&h)
}

// Addrs returns source and destination of an IP packet, whose end may be missing.
func Addrs(packet []byte) (src, dst netip.Addr, ok bool) {
	h, ok := parseHeaders(packet)
	return h.src, h.dst, ok
}

func parseHeaders(b []byte) (h headers, ok bool) {
	var at int
	var first bool // of a datagram in fragments
	switch {
	case len(b) >= encap.IPv4HeaderLen && b[0]>>4 == 4:
		h.src, h.dst = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
		h.protocol, h.length, at = b[9], int(binary.BigEndian.Uint16(b[2:])), int(b[0]&15)*4
		first = binary.BigEndian.Uint16(b[6:])&0x1fff == 0
	case len(b) >= encap.IPv6HeaderLen && b[0]>>4 == 6:
		h.src, h.dst = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
		h.protocol, h.length, at = b[6], encap.IPv6HeaderLen+int(binary.BigEndian.Uint16(b[4:])), encap.IPv6HeaderLen
		h.protocol, at, first = skipExtensions(b, h.protocol, at)
	default:
		return h, false
	}
	if !first || at >= len(b) {
		return h, true
	}
	h.transport = b[at:]
	hasPorts := h.protocol == encap.ProtocolTCP || h.protocol == encap.ProtocolUDP || h.protocol == protocolSCTP
	if hasPorts && len(h.transport) >= 4 {
		h.ports = true
		h.sport, h.dport = binary.BigEndian.Uint16(h.transport), binary.BigEndian.Uint16(h.transport[2:])
	}
	return h, true
}

// skipExtensions returns the protocol behind IPv6 extension headers and its offset.
// first is false for a later fragment.
func skipExtensions(b []byte, protocol uint8, at int) (_ uint8, _ int, first bool) {
	for at+8 <= len(b) {
		switch protocol {
		case 0, 43, 60: // hop-by-hop, routing, destination options
			protocol, at = b[at], at+8+int(b[at+1])*8
		case 44: // fragment
			if binary.BigEndian.Uint16(b[at+2:])>>3 != 0 {
				return b[at], at, false
			}
			protocol, at = b[at], at+8
		default:
			return protocol, at, true
		}
	}
	return protocol, at, true
}

const (
	protocolICMP = 1
	protocolSCTP = 132
	maxExpr      = 4096 // bytes of a filter
	maxDepth     = 64   // of parentheses and negations
)

// protocols are the keywords that stand for an IP protocol.
var protocols = map[string]uint8{
	"icmp": protocolICMP, "icmp6": encap.ProtocolICMPv6, "tcp": encap.ProtocolTCP, "udp": encap.ProtocolUDP, "sctp": protocolSCTP,
}

// ParseFilter reads a filter in tcpdump's syntax (pcap-filter(7)), as far as it is
// about IP packets:
//
//	ip, ip6, tcp, udp, sctp, icmp, icmp6, proto N
//	[src|dst] host ADDR, [src|dst] net PREFIX, [src|dst] port N, [src|dst] portrange N-M
//	less N, greater N, tcp[tcpflags] & (tcp-syn|tcp-fin) != 0
//	and, or, not, &&, ||, !, parentheses
//
// A value without a keyword has the keywords of the one before: port 80 or 443.
// An empty text selects all packets.
func ParseFilter(text string) (Filter, error) {
	if len(text) > maxExpr {
		return Filter{}, fmt.Errorf("filter: the expression has %d bytes, but at most %d are allowed", len(text), maxExpr)
	}
	p := &parser{words: words(text)}
	if len(p.words) == 0 {
		return Filter{}, nil
	}
	match, err := p.or()
	if err == nil && p.at < len(p.words) {
		err = fmt.Errorf("unexpected %q", p.words[p.at])
	}
	if err != nil {
		return Filter{}, fmt.Errorf("filter %q: %w", text, err)
	}
	return Filter{match}, nil
}

// flagTest is a test of TCP flags: the flags, the comparison and the value.
var flagTest = regexp.MustCompile(`tcp\s*\[\s*(?:tcpflags|13)\s*\]\s*&\s*(\([^()]*\)|[\w-]+)\s*(==|!=|=)\s*([\w-]+)`)

// operators makes words of the operators.
var operators = strings.NewReplacer("(", " ( ", ")", " ) ", "&&", " and ", "||", " or ", "!", " not ")

// words splits a filter into words and operators. A test of TCP flags is one word.
func words(text string) (all []string) {
	done := 0
	for _, at := range flagTest.FindAllStringIndex(text, -1) {
		all = append(all, strings.Fields(operators.Replace(text[done:at[0]]))...)
		all = append(all, text[at[0]:at[1]])
		done = at[1]
	}
	return append(all, strings.Fields(operators.Replace(text[done:]))...)
}

// A parser reads a filter by recursive descent.
type parser struct {
	words []string
	at    int
	depth int
	last  *qualifiers // of the last value; nil after a primitive without one
}

// qualifiers are the keywords in front of a value.
type qualifiers struct {
	protocol matcher // nil: any
	side     side
	kind     string // host, net, port or portrange
}

type matcher = func(*headers) bool

func (p *parser) peek() string {
	if p.at < len(p.words) {
		return p.words[p.at]
	}
	return ""
}

// take skips the next word if it is w.
func (p *parser) take(w string) bool {
	if p.peek() != w {
		return false
	}
	p.at++
	return true
}

// or and and have equal precedence in tcpdump and associate to the left.
func (p *parser) or() (matcher, error) {
	left, err := p.not()
	for err == nil && p.at < len(p.words) && p.peek() != ")" {
		var right matcher
		a := left
		if p.take("or") {
			if right, err = p.not(); err == nil {
				left = func(h *headers) bool { return a(h) || right(h) }
			}
			continue
		}
		p.take("and") // may be left out
		if right, err = p.not(); err == nil {
			left = func(h *headers) bool { return a(h) && right(h) }
		}
	}
	return left, err
}

func (p *parser) not() (matcher, error) {
	p.depth++
	if p.depth > maxDepth {
		return nil, fmt.Errorf("more than %d nested parentheses and negations", maxDepth)
	}
	defer func() { p.depth-- }()
	if p.take("not") {
		m, err := p.not()
		return func(h *headers) bool { return !m(h) }, err
	}
	if p.take("(") {
		m, err := p.or()
		if err == nil && !p.take(")") {
			err = fmt.Errorf("missing closing parenthesis")
		}
		return m, err
	}
	return p.primitive()
}

// A side says whether a primitive is about the source, the destination or both.
type side struct{ src, dst, both bool }

// of applies a test to the selected addresses or ports.
func (s side) of(src, dst bool) bool {
	if s.both {
		return src && dst
	}
	bySource := s.src && src
	byDestination := s.dst && dst
	return bySource || byDestination
}

func (p *parser) side() (s side, named bool) {
	switch {
	case p.take("src"):
		if p.at+1 < len(p.words) && p.words[p.at+1] == "dst" {
			if p.take("or") {
				p.take("dst")
				return side{src: true, dst: true}, true
			}
			if p.take("and") {
				p.take("dst")
				return side{both: true}, true
			}
		}
		return side{src: true}, true
	case p.take("dst"):
		return side{dst: true}, true
	}
	return side{src: true, dst: true}, false
}

func (p *parser) primitive() (matcher, error) {
	word := p.peek()
	if p.last != nil && isValue(word) {
		return p.value(p.last)
	}
	p.last = nil
	switch word {
	case "":
		return nil, fmt.Errorf("unexpected end")
	case "ip", "ip6":
		p.at++
		v6 := word == "ip6"
		return p.qualified(func(h *headers) bool { return h.src.Is6() == v6 })
	case "proto":
		p.at++
		n, err := p.number(255)
		return func(h *headers) bool { return int(h.protocol) == n }, err
	case "less", "greater":
		p.at++
		n, err := p.number(1 << 17)
		if word == "less" {
			return func(h *headers) bool { return h.length <= n }, err
		}
		return func(h *headers) bool { return h.length >= n }, err
	}
	if m := flagTest.FindStringSubmatch(word); m != nil {
		p.at++
		return parseFlagTest(m[1], m[2], m[3])
	}
	if strings.HasPrefix(word, "tcp[") {
		return nil, fmt.Errorf("%q is not a test of TCP flags: write it as tcp[tcpflags] & tcp-syn != 0", word)
	}
	if protocol, ok := protocols[word]; ok {
		p.at++
		return p.qualified(func(h *headers) bool { return h.protocol == protocol })
	}
	return p.end(nil)
}

// isValue reports whether a word is an address, a network or a port.
func isValue(word string) bool {
	if word == "" {
		return false
	}
	isIPv6 := strings.Contains(word, ":") && !flagTest.MatchString(word)
	return isIPv6 || strings.Contains("0123456789", word[:1])
}

// tcpFlags are the names of TCP's flags.
var tcpFlags = map[string]byte{
	"tcp-fin": 1, "tcp-syn": 2, "tcp-rst": 4, "tcp-push": 8, "tcp-ack": 16, "tcp-urg": 32, "tcp-ece": 64, "tcp-cwr": 128,
}

// parseFlagTest reads the three parts of flagTest.
func parseFlagTest(flags, comparison, want string) (matcher, error) {
	mask, err := parseFlags(strings.Trim(flags, "()"))
	if err != nil {
		return nil, err
	}
	value, err := parseFlags(want)
	if err != nil {
		return nil, err
	}
	equal := comparison != "!=" // of IPv4 only, as in tcpdump
	return func(h *headers) bool {
		return h.src.Is4() && h.protocol == encap.ProtocolTCP && len(h.transport) > 13 && (h.transport[13]&mask == value) == equal
	}, nil
}

// parseFlags reads names or numbers, joined by |.
func parseFlags(text string) (flags byte, err error) {
	for name := range strings.SplitSeq(text, "|") {
		name = strings.TrimSpace(name)
		flag, ok := tcpFlags[name]
		if !ok {
			n, err := strconv.ParseUint(name, 0, 8)
			if err != nil {
				return 0, fmt.Errorf("%q is not a TCP flag: use tcp-syn, tcp-ack, tcp-fin, tcp-rst, tcp-push or tcp-urg", name)
			}
			flag = byte(n)
		}
		flags |= flag
	}
	return flags, nil
}

// qualified reads the optional part after a protocol, as in "tcp port 80".
func (p *parser) qualified(protocol matcher) (matcher, error) {
	switch p.peek() {
	case "src", "dst", "host", "net", "port", "portrange":
		return p.end(protocol)
	case "proto":
		p.at++
		n, err := p.number(255)
		return func(h *headers) bool { return protocol(h) && int(h.protocol) == n }, err
	}
	return protocol, nil
}

// end reads a primitive about one or both ends of a packet.
func (p *parser) end(protocol matcher) (matcher, error) {
	s, named := p.side()
	q := &qualifiers{protocol: protocol, side: s, kind: "host"}
	switch word := p.peek(); {
	case slices.Contains([]string{"host", "net", "port", "portrange"}, word):
		p.at++
		q.kind = word
	case !named && !isValue(word): // "host" may be left out
		return nil, fmt.Errorf("unknown keyword %q: `ovnd capture --help` lists all keywords", word)
	}
	return p.value(q)
}

// value reads a value with these qualifiers, or several in parentheses.
func (p *parser) value(q *qualifiers) (matcher, error) {
	p.last = q
	if p.peek() == "(" {
		return p.not()
	}
	test, err := q.test(p.next())
	if err != nil || q.protocol == nil {
		return test, err
	}
	return func(h *headers) bool { return q.protocol(h) && test(h) }, nil
}

// test returns the test for one value.
func (q *qualifiers) test(text string) (matcher, error) {
	s := q.side
	switch q.kind {
	case "port":
		n, err := number(text, 65535)
		return ports(s, n, n), err
	case "portrange":
		first, last, ok := strings.Cut(text, "-")
		a, errA := strconv.ParseUint(first, 10, 16)
		b, errB := strconv.ParseUint(last, 10, 16)
		if !ok || errA != nil || errB != nil {
			return nil, fmt.Errorf("portrange needs two ports, as in 8000-8080")
		}
		return ports(s, int(min(a, b)), int(max(a, b))), nil
	case "net":
		prefix, err := parseNet(text)
		return func(h *headers) bool { return s.of(prefix.Contains(h.src), prefix.Contains(h.dst)) }, err
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return nil, fmt.Errorf("%q is not an IP address", text)
	}
	return func(h *headers) bool { return s.of(h.src == addr, h.dst == addr) }, nil
}

func ports(s side, first, last int) matcher {
	in := func(port uint16) bool { return first <= int(port) && int(port) <= last }
	return func(h *headers) bool { return h.ports && s.of(in(h.sport), in(h.dport)) }
}

// parseNet reads a prefix, an address, or the first bytes of an IPv4 address.
func parseNet(text string) (netip.Prefix, error) {
	if prefix, err := netip.ParsePrefix(text); err == nil {
		return prefix.Masked(), nil
	}
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	if parts := strings.Count(text, ".") + 1; parts < 4 && text != "" {
		if addr, err := netip.ParseAddr(text + strings.Repeat(".0", 4-parts)); err == nil {
			return netip.PrefixFrom(addr, parts*8), nil
		}
	}
	return netip.Prefix{}, fmt.Errorf("%q is not a network: write it as 10.0.0.0/24", text)
}

func (p *parser) next() string {
	w := p.peek()
	p.at++
	return w
}

func (p *parser) number(most int) (int, error) { return number(p.next(), most) }

func number(text string, most int) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 || n > most {
		return 0, fmt.Errorf("%q is not a number from 0 to %d", text, most)
	}
	return n, nil
}
