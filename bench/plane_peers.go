package bench

import (
	"bytes"
	"crypto/ecdh"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/lab"
)

var errIPv4Only = errors.New("measured over IPv4 only")

const (
	wireguardPort = 51820
	// wireguardOverhead is the overhead of WireGuard in bytes over IPv6, the larger
	// one: wg-quick(8) subtracts it from the underlay's MTU for both address
	// families.
	wireguardOverhead = 80
	// nebulaOverhead is the overhead of nebula in bytes: its header, tag, UDP and
	// IPv4, rounded up as in its documentation. Its default MTU of 1300 is for
	// paths across the Internet; a local link allows more.
	nebulaOverhead = 60
)

// buildWireGuard connects the hosts with wireguard-go, used as a module.
func (p *plane) buildWireGuard() error {
	specs, err := p.linkWireGuard()
	if err != nil {
		return err
	}
	p.reachInside()
	return errors.Join(p.startWireGuard(0, specs[0]), p.startWireGuard(1, specs[1]))
}

// buildWireGuardStack connects a program with wireguard-go's tun/netstack on a to wireguard-go
// with a TUN device on b.
func (p *plane) buildWireGuardStack() error {
	specs, err := p.linkWireGuard()
	if err != nil {
		return err
	}
	p.embed(&librarySpec{WireGuard: specs[0]})
	return p.startWireGuard(1, specs[1])
}

// linkWireGuard links the hosts, and returns the two ends of a tunnel between them.
func (p *plane) linkWireGuard() (specs [2]*wireguardSpec, err error) {
	p.link()
	return p.wireGuardEnds(withPort(p.setup.under(), wireguardPort))
}

// wireGuardEnds returns the two ends of a tunnel, which reach each other at these addresses.
func (p *plane) wireGuardEnds(at [2]netip.AddrPort) (specs [2]*wireguardSpec, err error) {
	p.mtu = p.setup.mtu - wireguardOverhead
	var keys [2]*ecdh.PrivateKey
	for i := range keys {
		if keys[i], err = ecdh.X25519().GenerateKey(rand.Reader); err != nil {
			return specs, err
		}
	}
	for i := range specs {
		specs[i] = &wireguardSpec{
			Name: "ov0", MTU: p.mtu, Port: wireguardPort,
			PrivateKey: keys[i].Bytes(), PeerKey: keys[1-i].PublicKey().Bytes(),
			Peer: at[1-i],
		}
	}
	return specs, nil
}

func (p *plane) startWireGuard(side int, spec *wireguardSpec) error {
	e := p.ends[side]
	c, err := p.startChild(e.host, childSpec{WireGuard: spec})
	if err != nil {
		return err
	}
	p.tool(e, c)
	address(e.host, inner[side])
	return nil
}

// program starts another program as part of the plane.
func (p *plane) program(e *end, name string, args ...string) error {
	output := &tail{}
	cmd := exec.Command(name, args...)
	cmd.Stdout, cmd.Stderr = output, output
	proc, err := e.host.Launch(cmd)
	if err != nil {
		return err
	}
	e.tools = append(e.tools, &process{Process: proc})
	go func() {
		<-proc.Done()
		p.lose(fmt.Errorf("%w%s", hasEnded(name+" on "+e.host.Name(), proc.Wait()), output))
	}()
	return nil
}

// A tail keeps the end of a program's output.
type tail struct {
	mu   sync.Mutex
	text []byte
	cut  bool // earlier output was dropped
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if over := len(t.text) - 512; over > 0 {
		t.text, t.cut = t.text[over:], true
	}
	return len(b), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := bytes.TrimSpace(t.text)
	switch {
	case len(text) == 0:
		return ""
	case t.cut:
		return ": …" + string(text)
	}
	return ": " + string(text)
}

// buildSlirp connects a namespace to host a with slirp4netns.
func (p *plane) buildSlirp() error {
	sandbox, err := p.behindA()
	if err != nil {
		return err
	}
	err = p.program(p.ends[0], "slirp4netns", "--configure", "--disable-host-loopback", "--mtu", strconv.Itoa(p.mtu),
		"--netns-type=path", p.lab.NSPath(sandbox), "tap0")
	p.moveSource(sandbox)
	return err
}

// pastaBuffer has the minimum, default and maximum size in bytes of TCP send
// buffers behind pasta. The version in Debian 12 (2023_03_09) accepts more than it
// can pass on and loses the rest, so a flow with a larger buffer stalls for
// seconds. With this size it loses nothing and reaches its highest throughput.
const pastaBuffer = "4096 16384 212992"

// buildPasta connects a namespace to host a with pasta.
func (p *plane) buildPasta() error {
	sandbox, err := p.behindA()
	if err != nil {
		return err
	}
	sandbox.Sysctl("net/ipv4/tcp_wmem", pastaBuffer)
	err = p.program(p.ends[0], "pasta", "--foreground", "--config-net", "--no-map-gw", "--ipv4-only", "--mtu", strconv.Itoa(p.mtu),
		"--runas", "0:0", "-t", "none", "-u", "none", "-T", "none", "-U", "none", "--netns", p.lab.NSPath(sandbox))
	p.moveSource(sandbox)
	return err
}

// nebulaConfig is a host's configuration: the addresses of the other host, and no
// firewall.
const nebulaConfig = `pki: {ca: %[1]s/ca.crt, cert: %[1]s/%[2]s.crt, key: %[1]s/%[2]s.key}
static_host_map: {"%[3]s": ["%[4]s:4242"]}
lighthouse: {am_lighthouse: false}
listen: {host: 0.0.0.0, port: 4242}
tun: {dev: ov0, mtu: %[5]d}
logging: {level: error}
firewall:
  outbound: [{port: any, proto: any, host: any}]
  inbound: [{port: any, proto: any, host: any}]
`

// buildNebula connects the hosts with nebula. It creates the certificates.
func (p *plane) buildNebula() error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	dir := p.lab.TempDir()
	if err := nebulaCert(dir, "ca", "-name", "bench", "-out-crt", "ca.crt", "-out-key", "ca.key"); err != nil {
		return err
	}
	p.link()
	p.mtu = p.setup.mtu - nebulaOverhead
	for i, e := range p.ends {
		name := e.host.Name()
		err := nebulaCert(dir, "sign", "-name", name, "-ip", netip.PrefixFrom(inner[i], innerSubnet.Bits()).String(),
			"-out-crt", name+".crt", "-out-key", name+".key")
		if err != nil {
			return err
		}
		config := filepath.Join(dir, name+".yml")
		text := fmt.Sprintf(nebulaConfig, dir, name, inner[1-i], p.setup.under()[1-i], p.mtu)
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			return err
		}
		if err := p.program(e, "nebula", "-config", config); err != nil {
			return err
		}
		awaitAddress(e.host, inner[i])
	}
	p.reachInside()
	return nil
}

// awaitAddress waits until another program has given a host an address, so that a sink can listen on it. If that takes
// too long, the program's or the sink's error says why.
func awaitAddress(h *lab.Host, addr netip.Addr) {
	const patience = 5 * time.Second
	isWanted := func(a netlink.Addr) bool { return a.IP.Equal(addr.AsSlice()) }
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if addrs, _ := h.Netlink().AddrList(nil, netlink.FAMILY_ALL); slices.ContainsFunc(addrs, isWanted) {
			return
		}
	}
}

func nebulaCert(dir string, args ...string) error {
	cmd := exec.Command("nebula-cert", args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nebula-cert %s: %w: %s", args[0], err, strings.TrimSpace(string(out)))
	}
	return nil
}
