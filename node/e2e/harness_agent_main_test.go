package e2e

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The test binary is also the program inside the sandboxes: an agent that reads one
// command per line and answers each with a line of JSON.

const agentEnv = "OVND_E2E_AGENT"

const agentPort = 7000 // TCP: sink at 7000, echo at 7001; UDP: echo at 7000

// Timeouts of an agent. They are far longer than necessary, because a busy machine may
// not run a process for seconds.
const (
	dialPatience     = 20 * time.Second // a lost SYN is repeated after 1, 3, 7 and 15 s
	pingPatience     = 10 * time.Second // longer than a handshake with a lost first message
	pingInterval     = 500 * time.Millisecond
	exchangePatience = time.Minute // TCP waits as long as the path was down
	// A missing datagram delays the next one by echoPause. It counts as lost if it has
	// not arrived echoPatience after the last one was sent.
	echoPause, echoPatience = time.Second, 10 * time.Second
)

// answer is an answer of an agent.
type answer struct {
	Err string
	Out json.RawMessage
}

// agentMain executes commands from standard input until that is closed.
func agentMain() {
	if len(os.Args) > 1 {
		runRole(os.Args[1], os.Args[2:])
	}
	a := &agent{}
	if err := a.listen(); err != nil {
		fmt.Println("agent:", err)
		os.Exit(1)
	}
	fmt.Println("agent ready")
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		select {} // a task gets no commands
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		out, err := a.do(strings.Fields(lines.Text()))
		ans := answer{}
		if err != nil {
			ans.Err = err.Error()
		}
		ans.Out, _ = json.Marshal(out)
		line, _ := json.Marshal(ans)
		fmt.Printf("answer %s\n", line)
	}
	os.Exit(0)
}

// runRole runs the program that an agent's first argument names. It returns only if no program has that name.
func runRole(name string, args []string) {
	switch name {
	case "cni":
		cniMain(args)
	case "probe":
		proberMain(args[0], args[1])
	case "hold":
		holderMain(args[0], args[1])
	case "write":
		writerMain(args[0])
	case "count":
		counterMain(args[0])
	case "nameserver":
		nameServerMain()
	case "look-up":
		lookUpMain(args)
	case "datagrams":
		datagramServerMain()
	case "ways":
		wayServerMain(args)
	case "client-addrs":
		clientAddrServerMain()
	case "client-echo":
		clientEchoMain()
	case "header-echo":
		headerEchoMain()
	case "member":
		memberMain(args[0])
	case "challenge":
		challengeMain(args[0], args[1:])
	case "bulk":
		bulkMain(args)
	case "long-stream":
		longStreamMain(args[0])
	}
}

type agent struct {
	stream net.Conn // an echo connection that stays open
	count  byte     // the last byte sent on it
	echoed byte     // the last byte received from it
	spray  *sprayer
	heard  atomic.Int64 // datagrams with clearMark
	forger *forger
	steady *steadyLoad
}

func (a *agent) do(args []string) (any, error) {
	if len(args) == 0 {
		return nil, errors.New("empty command")
	}
	switch args[0] {
	case "interfaces":
		return interfaces()
	case "send":
		n, _ := strconv.Atoi(args[2])
		return nil, send(args[1], n)
	case "download":
		n, _ := strconv.Atoi(args[2])
		return download(args[1], n)
	case "udp":
		n, _ := strconv.Atoi(args[2])
		size, _ := strconv.Atoi(args[3])
		return udpEcho(args[1], n, size)
	case "join", "call":
		return groupCommand(args)
	case "rtt":
		return medianRoundTrip(args[1])
	case "lost":
		return percentLost(args[1])
	case "sizes", "insist", "flood":
		return nil, datagramCommand(args)
	case "seen", "ping6", "sendfrom":
		return ipv6Command(args)
	case "ping":
		size, _ := strconv.Atoi(args[2])
		return nil, ping(args[1], size, patienceOf(args[3:], pingPatience))
	case "open":
		var err error
		a.stream, err = net.DialTimeout("tcp", withPort(args[1], agentPort+1), dialPatience)
		a.echoed = a.count
		return nil, err
	case "exchange":
		return nil, a.exchange()
	case "status":
		return os.ReadFile("/proc/self/status")
	case "names":
		return nil, serveEngineNames()
	case "nameserver":
		return nil, serveAllNames()
	case "query":
		return askNameServer(args[1], args[2])
	case "lookup":
		return lookup(args[1])
	case "fetch":
		n, _ := strconv.Atoi(args[2])
		clients, _ := strconv.Atoi(args[3])
		return fetch(args[1], n, clients), nil
	case "dial":
		c, err := net.DialTimeout("tcp", args[1], patienceOf(args[2:], dialPatience))
		if err == nil {
			err = c.Close()
		}
		return nil, err
	case "tls":
		return nil, greetTLS(args[1], args[2])
	case "file":
		return os.ReadFile(args[1])
	case "canary":
		return nil, exchangeCanary(args[1], args[2], canaryPatience, canaryInterval)
	case "once": // canary with a single attempt
		return nil, exchangeCanary(args[1], args[2], exchangePatience, exchangePatience)
	case "spray":
		a.spray = startSpray(args[1], args[2])
		return nil, nil
	case "hush":
		return a.spray.stop(), nil
	case "steady":
		a.steady = startSteadyLoad(args[1])
		return nil, nil
	case "steadied":
		return a.steady.stop(), nil
	case "heard":
		return a.heard.Load(), nil
	case "forger":
		var err error
		a.forger, err = startForger(args[1], args[2], args[3])
		return nil, err
	case "claim":
		return nil, a.forger.claim(args[1], args[2])
	case "diverted":
		return a.forger.diverted.Load(), nil
	}
	return nil, fmt.Errorf("unknown command %q", args[0])
}

// silence is the timeout for answers that must not come.
const silence = "2s"

// patienceOf returns the first of args as a timeout, or usual if there is none.
func patienceOf(args []string, usual time.Duration) time.Duration {
	if len(args) == 0 {
		return usual
	}
	d, err := time.ParseDuration(args[0])
	if err != nil {
		panic(err)
	}
	return d
}

// withPort adds a port to an address without one.
func withPort(addr string, port int) string {
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(addr, strconv.Itoa(port))
}

// listen starts the services for other agents.
func (a *agent) listen() error {
	sink, err := net.Listen("tcp", ":"+strconv.Itoa(agentPort))
	if err != nil {
		return err
	}
	echo, err := net.Listen("tcp", ":"+strconv.Itoa(agentPort+1))
	if err != nil {
		return err
	}
	udp, err := net.ListenPacket("udp", ":"+strconv.Itoa(agentPort))
	if err != nil {
		return err
	}
	go serve(sink, func(c net.Conn) {
		h := sha256.New()
		_, _ = io.Copy(h, c)
		_, _ = c.Write(h.Sum(nil))
	})
	go serve(echo, func(c net.Conn) { _, _ = io.Copy(c, c) })
	if err := serveDownloads(); err != nil {
		return err
	}
	go func() {
		buf := make([]byte, 65536)
		for {
			n, from, err := udp.ReadFrom(buf)
			if err != nil {
				return
			}
			if bytes.Contains(buf[:n], []byte(clearMark)) && a.heard.Add(1) == 1 {
				fmt.Println(clearHeard)
			}
			_, _ = udp.WriteTo(buf[:n], from)
		}
	}()
	return nil
}

func serve(l net.Listener, handle func(net.Conn)) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			handle(c)
		}()
	}
}

// send sends n bytes to the sink and compares their SHA-256 with that of the received
// data.
func send(to string, n int) error {
	c, err := net.DialTimeout("tcp", net.JoinHostPort(to, strconv.Itoa(agentPort)), dialPatience)
	if err != nil {
		return err
	}
	defer c.Close()
	h := sha256.New()
	seed := [32]byte{byte(n)}
	if _, err := io.CopyN(io.MultiWriter(c, h), rand.NewChaCha8(seed), int64(n)); err != nil {
		return err
	}
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		return err
	}
	got := make([]byte, sha256.Size)
	if _, err := io.ReadFull(c, got); err != nil {
		return err
	}
	if want := h.Sum(nil); string(want) != string(got) {
		return fmt.Errorf("SHA-256 of %d bytes: sent %x, arrived %x", n, want, got)
	}
	return nil
}

// udpEcho sends n datagrams one after the other and returns how many were echoed,
// however late.
func udpEcho(to string, n, size int) (int, error) {
	c, err := net.Dial("udp", withPort(to, agentPort))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	out, in := make([]byte, size), make([]byte, 65536)
	back := make(map[uint32]bool, n)
	// hear reads until done returns true or the timeout ends.
	hear := func(patience time.Duration, done func() bool) {
		_ = c.SetReadDeadline(time.Now().Add(patience))
		for !done() {
			m, err := c.Read(in)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				return
			}
			if err == nil && m == size {
				back[binary.BigEndian.Uint32(in)] = true
			}
		}
	}
	for i := range uint32(n) {
		binary.BigEndian.PutUint32(out, i)
		if _, err := c.Write(out); err != nil {
			return len(back), err
		}
		hear(echoPause, func() bool { return back[i] })
	}
	hear(echoPatience, func() bool { return len(back) == n })
	return len(back), nil
}

// exchange sends a byte over the open connection and waits for its echo.
func (a *agent) exchange() error {
	if a.stream == nil {
		return errors.New("no connection is open")
	}
	a.count++
	_ = a.stream.SetDeadline(time.Now().Add(exchangePatience))
	if _, err := a.stream.Write([]byte{a.count}); err != nil {
		return err
	}
	// First read the echoes of earlier exchanges that have timed out.
	for ; a.echoed != a.count; a.echoed++ {
		var got [1]byte
		if _, err := io.ReadFull(a.stream, got[:]); err != nil {
			return err
		}
		if got[0] != a.echoed+1 {
			return fmt.Errorf("echo of %d is %d", a.echoed+1, got[0])
		}
	}
	return nil
}

// link is an interface in a sandbox.
type link struct {
	Name  string
	MTU   int
	Addrs []string
}

func interfaces() ([]link, error) {
	list, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var links []link
	for _, ifi := range list {
		l := link{Name: ifi.Name, MTU: ifi.MTU}
		addrs, err := ifi.Addrs()
		if err != nil {
			return nil, err
		}
		for _, addr := range addrs {
			l.Addrs = append(l.Addrs, addr.String())
		}
		links = append(links, l)
	}
	return links, nil
}

// ping sends echo requests with IP packets of size bytes and DF until one is answered.
// An ICMP socket needs no capability if net.ipv4.ping_group_range allows it (icmp(7)).
func ping(dst string, size int, patience time.Duration) error {
	addr, err := netip.ParseAddr(dst)
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMP)
	if err != nil {
		return fmt.Errorf("ICMP socket: %w", err)
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO); err != nil {
		return err
	}
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: pingInterval.Microseconds()}); err != nil {
		return err
	}
	request := make([]byte, size-20) // without the IPv4 header
	request[0] = 8                   // echo request, RFC 792; the kernel fills in identifier and checksum
	reply := make([]byte, 65536)
	n := 0
	err = unix.EAGAIN
	for end := time.Now().Add(patience); errors.Is(err, unix.EAGAIN) && time.Now().Before(end); {
		if err := unix.Sendto(fd, request, 0, &unix.SockaddrInet4{Addr: addr.As4()}); err != nil {
			return fmt.Errorf("send: %w", err)
		}
		n, _, err = unix.Recvfrom(fd, reply, 0)
	}
	if err != nil {
		return fmt.Errorf("no answer: %w", err)
	}
	if n != len(request) || reply[0] != 0 {
		return fmt.Errorf("answer has %d bytes and type %d", n, reply[0])
	}
	return nil
}
