package e2e

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	behindDevice = "10.10.0.200"
	// listDevices is a template for `network inspect --verbose`.
	listDevices = "{{range .Devices}}{{.Name}} {{.IP}} {{index . \"Port\"}}:{{range .Hosts}} {{.Address}} {{.MacAddress}}{{end}}{{end}}"
)

// createDeviceNetwork creates the network "net" with VXLAN ID 42, and an external VXLAN device.
func (n *node) createDeviceNetwork(device string) {
	n.t.Helper()
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "--ip-range", "10.10.0.0/25",
		"--opt", vniOption+"=42", "--opt", "ovnd.vtep.lab="+device, "net")
}

// bootDevice replaces the VXLAN device of a host. The new one has a new MAC, and floods to remotes.
func bootDevice(h *lab.Host, v lab.VXLAN, remotes ...string) {
	if old, err := h.Netlink().LinkByName("vx0"); err == nil {
		_ = h.Netlink().LinkDel(old) // else the new one fails
	}
	h.Sysctl("net/ipv6/conf/default/disable_ipv6", "1") // it must not speak first
	v.Name, v.Learning = "vx0", true
	if v.Addrs == nil {
		v.Addrs = []string{behindDevice + "/24"}
	}
	h.VXLAN(v)
	for _, remote := range remotes {
		h.FDB("vx0", make(net.HardwareAddr, 6), netip.MustParseAddr(remote))
	}
}

func pingFrom(h *lab.Host, addr string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return h.Ping(ctx, netip.MustParseAddr(addr), lab.Ping{})
}

// A device at Linux's own port is named while it has another VXLAN ID. Then it works, and also with a new MAC.
func TestDeviceAtItsOwnPort(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.168.50.%d", 24)
	linux, device := hosts[1], hosts[2]
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.wantResult(n.run("network", "create", "--opt", "ovnd.vtep.all=239.1.1.1,learn", "group"), 1, "bridge fdb append")
	n.createDeviceNetwork(addrs[2] + ":8472,learn")
	n.waitMentions(addrs[2]+":8472,learn map[]", "network", "inspect", "-f", `{{index .Options "ovnd.vtep.lab"}} {{.Labels}}`, "net")
	a := n.startAgent("--network", "net", "--name", "a")
	ping := func() error { return a.ask(nil, "ping", behindDevice, "100", "200ms") }

	bootDevice(device, lab.VXLAN{VNI: 43, Port: 8472}, addrs[0])
	const described = "lab (192.168.50.13:8472, VXLAN ID 42)"
	n.waitWarningWhile(func() { _ = pingFrom(device, a.addr(), 200*time.Millisecond); _ = ping() }, types.WarnVXLANSender, "192.168.50.13 (VXLAN ID 43)")
	n.wantResult(n.run("check", "a", behindDevice+":7000"), 1, `VXLAN device lab \(192.168.50.13:8472, VXLAN ID 42\)`)
	n.waitWarningWhile(func() { _ = ping() }, types.WarnVXLANDevice, described+" of network net does not answer")
	if r := n.run("doctor"); !strings.Contains(r.stdout, described) || strings.Contains(r.stdout, "peer lab") {
		t.Errorf("doctor does not name the device, or takes it for a node: %+v", r)
	}

	bootDevice(device, lab.VXLAN{VNI: 42, Port: 8472}, addrs[0], addrs[1])
	bootDevice(linux, lab.VXLAN{VNI: 42, Port: 8472, Addrs: []string{"10.10.0.201/24"}}, addrs[2])
	eventually.NoError(n.t, "the task reaches the device", ping)
	if err := errors.Join(kernelEcho(device, netip.MustParseAddr(a.addr())), pingFrom(linux, behindDevice, patience)); err != nil {
		t.Fatal(err)
	}
	n.waitWarningWhile(func() {}, types.WarnVXLANDevice, "")
	link, err := device.Netlink().LinkByName("vx0")
	if err != nil {
		t.Fatal(err)
	}
	n.waitPrints("lab 192.168.50.13 8472: "+behindDevice+" "+link.Attrs().HardwareAddr.String(), "network", "inspect", "--verbose", "-f", listDevices, "net")

	bootDevice(device, lab.VXLAN{VNI: 42, Port: 8472}, addrs[0], addrs[1])
	a.wantError([]string{"no route to host"}, "dial", "10.10.0.222:80")
	eventually.NoError(n.t, "the task finds the new MAC", func() error {
		byLinux := pingFrom(linux, behindDevice, 200*time.Millisecond)
		byTask := ping()
		if byLinux == nil && byTask != nil {
			t.Fatal("Linux has found the new MAC before the task")
		}
		return byTask
	})
	checkStatus(t, n)
}

// A host behind a device keeps a VIP while a node with a lower address comes and goes.
func TestVIPBehindDevice(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.168.50.%d", 24)
	device := hosts[2]
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.createDeviceNetwork(addrs[2] + ",learn")
	whoami(m, "web", 1, "--network", "net", "--constraint", "node.hostname==n2")
	job := m.startAgent("--network", "net", "--name", "job")
	vip := job.waitNames("web", 1)[0]
	w.startAgent("--network", "net").waitNames("job", 1)
	connect := func() error {
		return device.Do(func() error {
			c, err := net.DialTimeout("tcp", vip+":80", 3*time.Second)
			if err == nil {
				err = c.Close()
			}
			return err
		})
	}
	bootDevice(device, lab.VXLAN{VNI: 42}, addrs[1])
	w.wantResult(w.run("ping", "--network", "net", behindDevice), 0, behindDevice+` +VXLAN device lab 192.168.50.13 +nothing: clear`)
	eventually.NoError(m.t, "the VIP answers a device that floods only to the service's node", connect)

	bootDevice(device, lab.VXLAN{VNI: 42}, addrs[0], addrs[1])
	device.Sysctl("net/ipv4/neigh/vx0/base_reachable_time_ms", "3600000") // only an announcement helps
	eventually.NoError(m.t, "the VIP answers a device that floods to all", connect)
	m.must("stop", "-t", "1", "job")
	m.waitPrints("0", "status", "-f", `{{$n := 0}}{{range .Networks}}{{if eq .Name "net"}}{{$n = 1}}{{end}}{{end}}{{$n}}`)
	eventually.NoError(m.t, "the VIP answers after the first node has left", connect)
}

// Devices that cannot work are named: one of the other address family, and one with a fixed address that is gone.
func TestDeviceIsNamed(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.168.50.%d", 24)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.createDeviceNetwork(addrs[2] + ",ip=" + behindDevice + ",mac=02:00:00:00:00:c8")
	n.must("network", "create", "--attachable", "--opt", "ovnd.vtep.six=fd50::12,learn", "six")
	a := n.startAgent("--network", "net", "--network", "six")
	ping := func() { _ = a.ask(nil, "ping", behindDevice, "100", "200ms") }
	n.waitWarningWhile(ping, types.WarnVXLANDevice, "IPv4 and IPv6 cannot be mixed")
	n.waitWarningWhile(ping, types.WarnVXLANDevice, "lab (192.168.50.13:4789, VXLAN ID 42) of network net does not answer")
	n.wantResult(n.run("ping", "--network", "net", behindDevice), 1, `VXLAN device lab 192.168.50.13 .* no answer`)
	n.waitMentions(behindDevice+" 02:00:00:00:00:c8", "network", "inspect", "--verbose", "-f", listDevices, "net")
}
