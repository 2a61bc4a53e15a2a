package bench

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// buildKernel connects the hosts with the kernel's VXLAN devices.
func (p *plane) buildKernel() error {
	p.link()
	for side := range p.ends {
		p.addVXLAN(side, p.setup.under()[side])
	}
	p.reachInside()
	return nil
}

// addVXLAN gives an end a VXLAN device with static forwarding entries, like those of Docker's overlay driver.
// With a zero local address the routes choose one.
func (p *plane) addVXLAN(side int, local netip.Addr) {
	p.mtu = encap.InnerMTU(p.setup.mtu, p.setup.ipv6)
	h, mac, peer := p.ends[side].host, encap.EndpointMAC(inner[side]), encap.EndpointMAC(inner[1-side])
	h.VXLAN(lab.VXLAN{
		Name: "ov0", VNI: benchVNI, Local: local, MTU: p.mtu, MAC: mac[:],
		Addrs: []string{netip.PrefixFrom(inner[side], innerSubnet.Bits()).String()},
	})
	h.Neigh("ov0", inner[1-side], peer[:])
	h.FDB("ov0", peer[:], p.setup.under()[1-side])
}

// buildRootlessVXLAN connects two sandboxes with the kernel's VXLAN, as people without root do. On each host,
// connect returns a sandbox whose datagrams pass a program in user space, which also forwards VXLAN's port to it.
func (p *plane) buildRootlessVXLAN(connect func(e *end) (*lab.Host, error)) error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.link()
	p.proxied = true // the programs' calls on their sockets are not all counted
	for side, e := range p.ends {
		e.host.Route("0.0.0.0/0", "eth0", p.setup.under()[1-side]) // pasta copies it
		sandbox, err := connect(e)
		if err != nil {
			return err
		}
		e.host = sandbox
		p.addVXLAN(side, netip.Addr{})
	}
	p.reachInside()
	return nil
}

func (p *plane) buildPastaVXLAN() error {
	return p.buildRootlessVXLAN(func(e *end) (*lab.Host, error) {
		sandbox := p.lab.Host("sandbox of " + e.host.Name())
		return sandbox, p.startPasta(e, sandbox, number(encap.VXLANPort))
	})
}

// buildSlirpVXLAN builds the way of Usernetes: slirp4netns sends the datagrams, and rootlesskit's port driver receives them.
func (p *plane) buildSlirpVXLAN() error {
	return p.buildRootlessVXLAN(func(e *end) (*lab.Host, error) {
		dir := p.lab.TempDir()
		command := append(p.rootlessKit(dir), "-p", fmt.Sprintf("0.0.0.0:%d:%[1]d/udp", encap.VXLANPort), "sleep", "infinity")
		if err := p.program(e, command[0], command[1:]...); err != nil {
			return nil, err
		}
		pid, err := p.awaitPID(filepath.Join(dir, "state", "child_pid"))
		if err != nil {
			return nil, err
		}
		return p.lab.HostOf("sandbox of "+e.host.Name(), pid), nil
	})
}

// awaitPID returns the process ID that a program of the plane writes into a file.
func (p *plane) awaitPID(file string) (int, error) {
	for end := time.Now().Add(childTimeout); time.Now().Before(end); {
		text, _ := os.ReadFile(file) // it may not exist yet
		if pid, err := strconv.Atoi(string(text)); err == nil {
			return pid, nil
		}
		if err := sleep(p.lost, 5*time.Millisecond); err != nil {
			return 0, err
		}
	}
	return 0, fmt.Errorf("no process ID in %s after %v", file, childTimeout)
}
