package e2e

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The servers and clients of TestDatagrams.

const (
	maxDatagram = 65507
	whoQuestion = "who?" // is answered with the name of the task's node
)

// Ports of the echo servers.
const (
	wildcardPort   = "7100" // one socket on all addresses
	connectingPort = "7101" // a connected socket for each client
	boundPort      = "7102" // sockets on loopback and the task's own networks, but not on ingress
)

// datagramSizes returns the sizes around each MTU: of a narrow line, of guests, of sealed and of plain networks,
// and of the bridge. At 1,423 and 2,848 bytes the last fragment is shorter than a UDP header.
func datagramSizes() []int {
	sizes := []int{1400, 0, 1, 1298, 1299, 1372, 1373, 1396, 1397, 1422, 1423, 1452, 1472, 1473, 2848, 3000, 9000, maxDatagram}
	for size := 1250; tier.Soaking() && size < 1500; size++ {
		sizes = append(sizes, size)
	}
	return sizes
}

// datagramServerMain echoes datagrams for ever.
func datagramServerMain() {
	ended := make(chan error)
	local := func(port string) string { return ":" + cmp.Or(os.Getenv("PORT_"+port), port) }
	go func() { ended <- serveDatagrams(local(wildcardPort), echoTo) }()
	go func() { ended <- serveDatagrams(local(connectingPort), connectTo) }()
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if own, _, _ := strings.Cut(a.String(), "/"); slices.Contains([]string{"10.10.", "10.20.", "127.0."}, own[:min(len(own), 6)]) {
			go func() { ended <- serveDatagrams(own+local(boundPort), echoTo) }()
		}
	}
	fmt.Println(<-ended)
	os.Exit(1)
}

func reuseAddr(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
}

func serveDatagrams(addr string, handle func(c *net.UDPConn, client netip.AddrPort, datagram []byte)) error {
	c, err := (&net.ListenConfig{Control: reuseAddr}).ListenPacket(context.Background(), "udp4", addr)
	for buf := make([]byte, 1<<16); err == nil; {
		var n int
		var client netip.AddrPort
		if n, client, err = c.(*net.UDPConn).ReadFromUDPAddrPort(buf); err == nil {
			handle(c.(*net.UDPConn), client, buf[:n])
		}
	}
	return err
}

func answerTo(datagram []byte) []byte {
	if string(datagram) == whoQuestion {
		return []byte(os.Getenv("OVND_NODE_NAME"))
	}
	return datagram
}

func echoTo(c *net.UDPConn, client netip.AddrPort, datagram []byte) {
	_, _ = c.WriteToUDPAddrPort(answerTo(datagram), client)
}

// connectedClients belongs to the goroutine of connectingPort.
var connectedClients = make(map[netip.AddrPort]bool)

// connectTo answers a client's first datagram from a new, connected socket. It ignores later ones that miss
// that socket, as a server would that has connected its only one.
func connectTo(c *net.UDPConn, client netip.AddrPort, datagram []byte) {
	if connectedClients[client] {
		return
	}
	connectedClients[client] = true
	dialer := net.Dialer{LocalAddr: c.LocalAddr(), Control: reuseAddr}
	own, err := dialer.Dial("udp4", client.String())
	if err != nil {
		fmt.Println(err)
		return
	}
	_, _ = own.Write(answerTo(datagram))
	go func() {
		for buf := make([]byte, 1<<16); ; {
			if n, err := own.Read(buf); err == nil {
				_, _ = own.Write(answerTo(buf[:n]))
			}
		}
	}()
}

// datagramCommand executes an agent's command, which has an address and a number.
func datagramCommand(args []string) error {
	n, _ := strconv.Atoi(args[2])
	switch args[0] {
	case "insist":
		return expectTooBig(args[1], n)
	case "flood":
		return flood(args[1], n)
	}
	return checkSizes(dialDatagrams(args[1]), n, maxDatagram)
}

// A dialFunc opens a new flow.
type dialFunc func() (net.Conn, error)

func dialDatagrams(addr string) dialFunc {
	return func() (net.Conn, error) { return net.Dial("udp", addr) }
}

// roundTrip sends one datagram, once, and returns the answer.
func roundTrip(c net.Conn, datagram []byte, patience time.Duration) ([]byte, error) {
	if _, err := c.Write(datagram); err != nil {
		return nil, err
	}
	_ = c.SetReadDeadline(time.Now().Add(patience))
	buf := make([]byte, len(datagram)+64) // with room for a name, or a header of SOCKS
	n, err := c.Read(buf)
	return buf[:n], err
}

// checkSizes waits until a number of tasks answer. Then each gets a flow with all sizes up to a limit, and one
// that begins with the largest. No datagram is repeated.
func checkSizes(dial dialFunc, tasks, limit int) error {
	if err := awaitTasks(dial, tasks); err != nil {
		return err
	}
	for _, sizes := range [][]int{datagramSizes(), {limit, 1}} {
		for range tasks { // in turn
			if err := checkFlow(dial, sizes, limit); err != nil {
				return err
			}
		}
	}
	return nil
}

func awaitTasks(dial dialFunc, tasks int) error {
	answered := make(map[string]bool)
	for end := time.Now().Add(exchangePatience); len(answered) < tasks; {
		var who []byte
		c, err := dial()
		if err == nil {
			who, err = roundTrip(c, []byte(whoQuestion), echoPause)
			_ = c.Close()
		}
		if err == nil {
			answered[string(who)] = true
		} else {
			time.Sleep(20 * time.Millisecond)
		}
		if time.Now().After(end) {
			return fmt.Errorf("of %d tasks only those on %v answer; %w", tasks, answered, err)
		}
	}
	return nil
}

func checkFlow(dial dialFunc, sizes []int, limit int) error {
	c, err := dial()
	if err != nil {
		return err
	}
	defer c.Close()
	for i, size := range sizes {
		sent := make([]byte, min(size, limit))
		rand.Read(sent)
		if got, err := roundTrip(c, sent, dialPatience); err != nil || !bytes.Equal(got, sent) {
			who, _ := roundTrip(c, []byte(whoQuestion), echoPause)
			return fmt.Errorf("datagram %d, to the task on %q: %d of %d bytes came back; %w", i+1, who, len(got), len(sent), err)
		}
	}
	return nil
}

// expectTooBig sends datagrams that must not be fragmented, as QUIC does, until one gets "too big".
func expectTooBig(addr string, size int) error {
	to := netip.MustParseAddrPort(addr)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	err = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
	for end := time.Now().Add(dialPatience); err == nil && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		err = unix.Sendto(fd, make([]byte, size), 0, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
	}
	if !errors.Is(err, unix.EMSGSIZE) {
		return fmt.Errorf("no datagram of %d bytes was too big; %w", size, err)
	}
	return nil
}

// flood sends datagrams without waiting for answers.
func flood(addr string, count int) error {
	c, err := net.ListenUDP("udp", nil)
	if err != nil {
		return err
	}
	defer c.Close()
	for i := 0; i < count && err == nil; i++ {
		_, err = c.WriteToUDPAddrPort(make([]byte, 1000), netip.MustParseAddrPort(addr))
	}
	return err
}
