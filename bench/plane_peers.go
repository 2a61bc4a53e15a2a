package bench

import (
	"bytes"
	"cmp"
	"crypto/ecdh"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/lab"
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
	p.options = fmt.Sprintf("MTU %d, with its own offloads and buffers", p.mtu) // it has no other settings for speed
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

// tapMTU is the MTU of the device behind slirp4netns and pasta. The manual of the first recommends it, and it is
// the default of pasta and rootlesskit. The packets never meet a wire.
const tapMTU = 65520

// buildSlirp connects a namespace to host a with slirp4netns.
func (p *plane) buildSlirp() error {
	sandbox, err := p.behindA(tapMTU)
	if err != nil {
		return err
	}
	options := []string{"--configure", "--mtu=" + number(tapMTU), "--disable-host-loopback"}
	p.options = strings.Join(options, " ")
	err = p.program(p.ends[0], "slirp4netns", slices.Concat(options, []string{"--netns-type=path", p.lab.NSPath(sandbox), "tap0"})...)
	p.moveSource(sandbox)
	return err
}

// buildPasta connects a namespace to host a with pasta.
func (p *plane) buildPasta() error {
	sandbox, err := p.behindA(tapMTU)
	if err != nil {
		return err
	}
	err = p.startPasta(p.ends[0], sandbox, "none")
	p.moveSource(sandbox)
	return err
}

// buildPastaSmallBuffer is buildPasta with small TCP send buffers in the sandbox. No manual recommends them, but with
// Linux's default pasta accepts more than it can pass on and loses the rest, so an upload stalls for seconds.
func (p *plane) buildPastaSmallBuffer() error {
	const sizes = "4096 16384 212992" // minimum, default and maximum, in bytes
	if err := p.buildPasta(); err != nil {
		return err
	}
	p.ends[0].host.Sysctl("net.ipv4.tcp_wmem", sizes)
	p.options += ", and net.ipv4.tcp_wmem=" + sizes
	return nil
}

// startPasta connects a sandbox to the host of an end, which forwards udpPorts to it. As under Podman, pasta does
// not scan for other ports to forward.
func (p *plane) startPasta(e *end, sandbox *lab.Host, udpPorts string) error {
	options := []string{"--config-net", "--mtu", number(tapMTU), "--no-map-gw", "-4", "-t", "none", "-u", udpPorts, "-T", "none", "-U", "none"}
	p.options = strings.Join(options, " ")
	return p.program(e, "pasta", slices.Concat(options, []string{"--foreground", "--runas", "0:0", "--netns", p.lab.NSPath(sandbox)})...)
}

// nebulaConfig is a host's configuration: the addresses of the other host, and no
// firewall. The options for speed follow it.
const nebulaConfig = `pki: {ca: %[1]s/ca.crt, cert: %[1]s/%[2]s.crt, key: %[1]s/%[2]s.key}
static_host_map: {"%[3]s": ["%[4]s:4242"]}
lighthouse: {am_lighthouse: false}
logging: {level: error}
firewall:
  outbound: [{port: any, proto: any, host: any}]
  inbound: [{port: any, proto: any, host: any}]
`

// nebulaOptions returns the settings that Nebula's example configuration has for speed, as lines of YAML.
// Its offloads are off by default, and releases before 1.12 ignore their keys.
func (p *plane) nebulaOptions() []string {
	const exampleBuffer = 3412512
	buffer := min(cmp.Or(p.setup.buffer, exampleBuffer), exampleBuffer)
	return []string{
		"cipher: aes",
		"routines: " + number(max(runtime.NumCPU()/2, 1)), // the two ends share the cores
		fmt.Sprintf("listen: {port: 4242, udp_offloads: true, read_buffer: %d, write_buffer: %[1]d}", buffer),
		fmt.Sprintf("tun: {dev: ov0, mtu: %d, use_offloads: true, tx_queue: 5000}", p.mtu),
	}
}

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
	options := p.nebulaOptions()
	p.options = strings.Join(options, ", ")
	for i, e := range p.ends {
		name := e.host.Name()
		err := nebulaCert(dir, "sign", "-name", name, "-ip", netip.PrefixFrom(inner[i], innerSubnet.Bits()).String(),
			"-out-crt", name+".crt", "-out-key", name+".key")
		if err != nil {
			return err
		}
		config := filepath.Join(dir, name+".yml")
		text := fmt.Sprintf(nebulaConfig, dir, name, inner[1-i], p.setup.under()[1-i]) + strings.Join(options, "\n")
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
