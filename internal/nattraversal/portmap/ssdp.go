package portmap

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// ssdpPort is the port for searches of UPnP devices.
const ssdpPort = 1900

var ssdpGroup = netip.MustParseAddr("239.255.255.250")

// unicastSearches is the number of searches sent to the gateway alone. Later ones go by
// multicast too.
const unicastSearches = 2

// searchGateway returns the URL of the description of the gateway's UPnP device. Answers of other
// machines are ignored.
func searchGateway(ctx context.Context, p path) (*url.URL, error) {
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.local, 0)))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := keepOnLink(conn, p.local); err != nil {
		return nil, err
	}
	buf := make([]byte, 4096)
	for i, repeat := 0, firstRepeat; ; i, repeat = i+1, repeat*2 {
		err := sendSearch(conn, p.gateway)
		if err == nil && i >= unicastSearches {
			err = sendSearch(conn, ssdpGroup)
		}
		if err == nil {
			err = conn.SetReadDeadline(time.Now().Add(repeat))
		}
		for err == nil {
			var n int
			var from netip.AddrPort
			if n, from, err = conn.ReadFromUDPAddrPort(buf); err != nil || from.Addr().Unmap() != p.gateway {
				continue
			}
			if location, err := parseSearchAnswer(buf[:n]); err == nil {
				return location, p.allow(location)
			}
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("no answer: %w", ctx.Err())
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, err
		}
	}
}

// keepOnLink makes multicast packets leave through the interface of local, and no router
// forward them.
func keepOnLink(conn *net.UDPConn, local netip.Addr) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = errors.Join(
			unix.SetsockoptInet4Addr(int(fd), unix.IPPROTO_IP, unix.IP_MULTICAST_IF, local.As4()),
			unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MULTICAST_TTL, 1))
	})
	return errors.Join(err, failed)
}

// sendSearch asks a host or group for both versions of Internet Gateway Devices.
func sendSearch(conn *net.UDPConn, host netip.Addr) error {
	to := netip.AddrPortFrom(host, ssdpPort)
	for version := 1; version <= 2; version++ {
		search := fmt.Sprintf("M-SEARCH * HTTP/1.1\r\nHOST: %s\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\n"+
			"ST: urn:schemas-upnp-org:device:InternetGatewayDevice:%d\r\n\r\n", to, version)
		if _, err := conn.WriteToUDPAddrPort([]byte(search), to); err != nil {
			return err
		}
	}
	return nil
}

// parseSearchAnswer returns the URL in an answer to a search.
func parseSearchAnswer(b []byte) (*url.URL, error) {
	answer, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(b)), nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.StatusCode != http.StatusOK {
		return nil, errors.New(answer.Status)
	}
	return answer.Location()
}
