package e2e

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/proxy"
	"golang.org/x/sys/unix"
)

// A prober is an agent that opens many connections at once, and keeps some. Tasks have no standard input, so
// it takes requests from a Unix socket of the test.

// proberPorts echo TCP and UDP. Datagrams for the second one are fragmented.
var proberPorts = [2]int{7000, 7001}

// A target is the destination of a connection.
type target struct {
	Proto, Host string
	Port        int
}

func (t target) String() string { return fmt.Sprintf("%s:%d/%s", t.Host, t.Port, t.Proto) }

// A probe asks for an exchange with a target.
type probe struct {
	target
	Allowed bool // the test expects an echo
}

// A request has the orders for a prober, and a report its answer.
type (
	request struct {
		Open     []probe // on new connections; it keeps the first allowed one of each target
		Kept     []probe // on kept connections; it closes those that are not allowed
		Forget   []target
		Greeting string        // for all clients with open TCP connections
		Patience time.Duration // default: dialPatience
		Lookup   string
		Raw      [][]byte // IP packets to send
	}
	report struct {
		Outcomes []outcome // of Open or Kept
		Addrs    []string  // of Lookup; in the first report the prober's name, and then its own addresses
		Serving  int       // open TCP connections of clients
		Counters string    // /proc/net/snmp
		Err      string
	}
)

// An outcome is the result of a probe.
type outcome struct {
	Result string    // echoed, refused, or another error
	Ended  time.Time // when a kept TCP connection ended, without having sent anything
}

const echoed, refused = "echoed", "refused"

type prober struct {
	mu      sync.Mutex
	serving map[net.Conn]bool
	kept    map[target]*echoConn
}

func proberMain(socket, name string) {
	if err := (&prober{serving: make(map[net.Conn]bool), kept: make(map[target]*echoConn)}).run(socket, name); err != nil {
		fmt.Println("prober:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func (p *prober) run(socket, name string) error {
	for _, port := range proberPorts {
		if err := p.listen(port); err != nil {
			return err
		}
	}
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	fmt.Println("agent ready")
	answer := report{Addrs: []string{name}}
	addrs, _ := net.InterfaceAddrs() // the test notices if it needs one
	for _, a := range addrs {
		answer.Addrs = append(answer.Addrs, a.(*net.IPNet).IP.String())
	}
	for in, out := json.NewDecoder(conn), json.NewEncoder(conn); ; {
		var r request
		if err := errors.Join(out.Encode(answer), in.Decode(&r)); err != nil {
			return err
		}
		answer = p.do(r)
	}
}

// listen starts the echo servers of a port. A task without TUN has only the first, at $PORT.
func (p *prober) listen(port int) error {
	at := ":" + strconv.Itoa(port)
	if own := os.Getenv("PORT"); own != "" && port == proberPorts[0] {
		at = ":" + own
	} else if own != "" {
		return nil
	}
	l, err := net.Listen("tcp", at)
	if err != nil {
		return err
	}
	go serve(l, func(c net.Conn) {
		_ = c.(*net.TCPConn).SetKeepAlive(false) // only the node may end it
		defer p.register(c)()
		_, _ = io.CopyBuffer(struct{ io.Writer }{c}, struct{ io.Reader }{c}, make([]byte, 256))
	})
	udp, err := net.ListenPacket("udp", at)
	if err != nil {
		return err
	}
	go func() {
		for buf := make([]byte, 65536); ; {
			if n, from, err := udp.ReadFrom(buf); err == nil {
				_, _ = udp.WriteTo(buf[:n], from)
			}
		}
	}()
	return nil
}

func (p *prober) register(c net.Conn) (remove func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serving[c] = true
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.serving, c)
	}
}

// clients returns the number of open TCP connections of clients, and sends them a text.
func (p *prober) clients(text string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.serving {
		_, _ = io.WriteString(c, text) // the client notices if it is missing
	}
	return len(p.serving)
}

// probesAtOnce keeps a prober's datagrams within the servers' socket buffers.
const probesAtOnce = 8

func (p *prober) do(r request) (answer report) {
	for _, t := range r.Forget {
		p.forget(t)
	}
	probes, try := r.Open, p.open
	if r.Kept != nil {
		probes, try = r.Kept, p.reuse
	}
	answer.Outcomes = make([]outcome, len(probes))
	var wg sync.WaitGroup
	turns := make(chan struct{}, probesAtOnce)
	for i, one := range probes {
		turns <- struct{}{}
		wg.Go(func() {
			answer.Outcomes[i] = try(one, cmp.Or(r.Patience, dialPatience))
			<-turns
		})
	}
	wg.Wait()
	err := sendRaw(r.Raw)
	if r.Lookup != "" {
		answer.Addrs, err = lookup(r.Lookup)
	}
	if err != nil {
		answer.Err = err.Error()
	}
	counters, _ := os.ReadFile("/proc/net/snmp") // the test notices if it needs them
	answer.Counters, answer.Serving = string(counters), p.clients(r.Greeting)
	return answer
}

// open tries a target on a new connection.
func (p *prober) open(one probe, patience time.Duration) outcome {
	c, err := dialEcho(one.target, patience)
	if err != nil {
		return outcomeOf(err)
	}
	err = c.exchange(patience)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil && one.Allowed && p.kept[one.target] == nil {
		p.kept[one.target] = c
	} else {
		c.Close()
	}
	return outcomeOf(err)
}

// reuse tries a target on its kept connection. A forbidden TCP connection has to end while it is idle. On an
// allowed one the server speaks first, so the client's node has to remember who opened it.
func (p *prober) reuse(one probe, patience time.Duration) outcome {
	p.mu.Lock()
	c := p.kept[one.target]
	p.mu.Unlock()
	if c == nil {
		return outcome{Result: "not kept"}
	}
	if !one.Allowed {
		defer p.forget(one.target)
	}
	if one.Proto == "udp" {
		return outcomeOf(c.exchange(patience))
	}
	select {
	case <-c.back:
		return outcomeOf(c.exchange(patience))
	case <-c.done:
		return outcome{Result: refused, Ended: c.ended}
	case <-time.After(patience):
		return outcome{Result: "silent"}
	}
}

func (p *prober) forget(t target) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.kept[t]; c != nil {
		c.Close()
		delete(p.kept, t)
	}
}

func outcomeOf(err error) outcome {
	switch {
	case err == nil:
		return outcome{Result: echoed}
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET), errors.Is(err, io.EOF),
		strings.HasSuffix(err.Error(), "connection refused"), strings.HasSuffix(err.Error(), "not allowed by ruleset"): // SOCKS
		return outcome{Result: refused}
	}
	return outcome{Result: err.Error()}
}

// An echoConn is a connection to an echo server.
type echoConn struct {
	net.Conn
	to    target
	sent  int
	back  chan []byte
	done  chan struct{} // closed after err and ended are set
	err   error
	ended time.Time
}

// dialEcho connects to a target, through the proxy of the environment if there is one.
func dialEcho(to target, patience time.Duration) (*echoConn, error) {
	dialer := proxy.FromEnvironmentUsing(&net.Dialer{Timeout: patience, KeepAlive: -1})
	conn, err := dialer.Dial(to.Proto+"4", net.JoinHostPort(to.Host, strconv.Itoa(to.Port)))
	if err != nil {
		return nil, err
	}
	c := &echoConn{Conn: conn, to: to, back: make(chan []byte, 64), done: make(chan struct{})}
	go func() {
		for buf := make([]byte, 4096); c.err == nil; {
			var n int
			if n, c.err = conn.Read(buf); n > 0 {
				c.back <- bytes.Clone(buf[:n])
			}
		}
		c.ended = time.Now()
		close(c.done)
	}()
	return c, nil
}

// probeText returns the message with a number.
func probeText(to target, number int) []byte {
	text := fmt.Appendf(nil, "%s %d", plainCanary, number)
	if to.Proto == "udp" && to.Port == proberPorts[1] {
		text = append(text, make([]byte, 3000)...)
	}
	return text
}

// exchange sends plainCanary and waits for its echo. It repeats a datagram each second.
func (c *echoConn) exchange(patience time.Duration) error {
	c.sent++
	text := probeText(c.to, c.sent)
	again := time.NewTicker(time.Second)
	defer again.Stop()
	_, err := c.Write(text)
	for timeout := time.After(patience); err == nil; {
		select {
		case got := <-c.back:
			if bytes.Equal(got, text) {
				return nil
			}
		case <-again.C:
			if c.to.Proto == "udp" {
				_, err = c.Write(text)
			}
		case <-c.done:
			return c.err
		case <-timeout:
			return os.ErrDeadlineExceeded
		}
	}
	return err
}

// sendRaw sends IP packets as they are, which needs CAP_NET_RAW in the prober's own namespace.
func sendRaw(packets [][]byte) error {
	if len(packets) == 0 {
		return nil
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_RAW|syscall.SOCK_CLOEXEC, syscall.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer syscall.Close(fd)
	if err := syscall.SetsockoptInt(fd, syscall.IPPROTO_IP, unix.IP_NODEFRAG, 1); err != nil {
		return err
	}
	for _, b := range packets {
		if err := syscall.Sendto(fd, b, 0, &syscall.SockaddrInet4{Addr: [4]byte(b[16:])}); err != nil {
			return err
		}
	}
	return nil
}
