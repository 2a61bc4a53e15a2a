package e2e

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The servers and clients of the tests of IPv6.

// Ports of the servers that answer with their client's address, by TCP and UDP.
const (
	bothFamiliesPort = "7200"
	onlyIPv4Port     = "7204"
	onlyIPv6Port     = "7206"
)

// clientAddrServerMain tells clients their addresses for ever.
func clientAddrServerMain() {
	ended := make(chan error)
	for family, port := range map[string]string{"": bothFamiliesPort, "4": onlyIPv4Port, "6": onlyIPv6Port} {
		l, err := net.Listen("tcp"+family, ":"+port)
		if err != nil {
			panic(err)
		}
		go serve(l, func(c net.Conn) { _, _ = io.WriteString(c, c.RemoteAddr().(*net.TCPAddr).IP.String()) })
		go func() { ended <- tellAddrsByUDP("udp"+family, port) }()
	}
	fmt.Println(<-ended)
	os.Exit(1)
}

func tellAddrsByUDP(network, port string) error {
	c, err := net.ListenPacket(network, ":"+port)
	for err == nil {
		var client net.Addr
		if _, client, err = c.ReadFrom(make([]byte, 1)); err == nil {
			_, err = c.WriteTo([]byte(client.(*net.UDPAddr).IP.String()), client)
		}
	}
	return err
}

// seenAs returns the address that such a server sees.
func seenAs(network, addr string) (string, error) {
	c, err := net.DialTimeout(network, addr, dialPatience)
	if err != nil {
		return "", err
	}
	defer c.Close()
	if network == "udp" {
		seen, err := roundTrip(c, []byte("?"), echoPause)
		return string(seen), err
	}
	_ = c.SetReadDeadline(time.Now().Add(dialPatience))
	seen, err := io.ReadAll(c)
	return string(seen), err
}

// ipv6Command executes an agent's command.
func ipv6Command(args []string) (any, error) {
	switch args[0] {
	case "seen":
		return seenAs(args[1], args[2])
	case "ping6":
		return nil, ping6(netip.MustParseAddr(args[1]))
	}
	return nil, sendFrom(netip.MustParseAddr(args[1]), netip.MustParseAddr(args[2]))
}

func ping6(to netip.Addr) error {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_ICMPV6)
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(fd), "ping")
	defer socket.Close()
	const request, reply = 128, 129 // RFC 4443 §4
	message := make([]byte, 3000)
	message[0] = request
	if err := unix.Sendto(fd, message, 0, &unix.SockaddrInet6{Addr: to.As16()}); err != nil {
		return err
	}
	_ = socket.SetReadDeadline(time.Now().Add(pingPatience))
	if n, err := socket.Read(message); n != len(message) || message[0] != reply {
		return fmt.Errorf("the answer has %d bytes and type %d: %w", n, message[0], err)
	}
	return nil
}

// sendFrom sends one datagram from an IPv6 address that the sandbox need not have.
func sendFrom(from, to netip.Addr) error {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_FREEBIND, 1); err != nil {
		return err
	}
	if err := unix.Bind(fd, &unix.SockaddrInet6{Addr: from.As16()}); err != nil {
		return err
	}
	return unix.Sendto(fd, []byte("?"), 0, &unix.SockaddrInet6{Addr: to.As16(), Port: agentPort})
}
