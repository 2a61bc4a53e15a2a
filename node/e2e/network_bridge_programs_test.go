package e2e

import (
	"fmt"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBridgePrograms runs Debian's network software in containers, configured as it would be for Docker.
func TestBridgePrograms(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n, outside := nodeWithOutside(t)
	serveClientAddr(t, outside.node.host)
	n.up().loadTools("ip", "nft", "prometheus-alertmanager", "openvpn", "keepalived", "bird", "dnsmasq", "avahi-daemon")
	n.createBridge("--ipv6 --subnet 172.28.1.0/24 --subnet fd00:1::/64 net")
	for i, name := range []string{"one", "two", "client"} {
		n.runOn(name, fmt.Sprintf("net --ip 172.28.1.%d --hostname %s --cap-add NET_ADMIN", 11+i, name))
		n.script(name, "busybox mkdir -p /run /tmp /var/run; echo host-"+name+" >/www/index.html")
	}
	n.runSubtests(
		subtest{"Alertmanager", testAlertmanager}, subtest{"OpenVPN", testOpenVPN}, subtest{"keepalived", testKeepalived},
		subtest{"BIRD", testBIRD}, subtest{"dnsmasq", testDHCP}, subtest{"Avahi", testAvahi6},
	)
	if s := n.status(); hasWarningCode(s, types.WarnUnsupportedTraffic) {
		t.Errorf("the node warns: %v", s.Warnings)
	}
}

// daemon runs a command in a container until the test ends. Its configuration is in /conf, and its output in /log.
func (n *node) daemon(container, config, command string) {
	n.t.Helper()
	n.must("exec", container, "sh", "-ec", `echo "$0" >/conf; `+command+` >/log 2>&1 </dev/null & echo $! >/pid`, config)
	t := n.t
	t.Cleanup(func() {
		if r := n.of(t).run("exec", container, "sh", "-c", "read pid </pid; kill $pid; busybox cat /log; busybox rm /log"); t.Failed() {
			t.Logf("%s: %s", container, r.stdout)
		}
	})
}

// Each member announces the address of its default route.
func testAlertmanager(_ *testing.T, n *node) {
	for name, peer := range map[string]string{"one": "two", "two": "one"} {
		n.script(name, "d=/usr/share/prometheus/alertmanager; busybox mkdir -p $d; : >$d/default.tmpl; : >$d/email.tmpl")
		n.daemon(name, "{route: {receiver: r}, receivers: [{name: r}]}", "prometheus-alertmanager --config.file /conf --storage.path /tmp --cluster.peer "+peer+":9094")
	}
	n.waitScript("client", fetchPage+"one:9093/api/v2/status", `"172.28.1.1[12]:9094".*"172.28.1.1[12]:9094"`)
}

// The server masquerades its client on eth0.
func testOpenVPN(_ *testing.T, n *node) {
	key := "dev tun\ncipher AES-256-CBC\nping 1\n<secret>\n" + n.script("one", "openvpn --genkey secret /key >&2; busybox cat /key") + "\n</secret>"
	n.script("one", masquerade)
	n.daemon("one", key, "openvpn --config /conf --ifconfig 10.8.0.1 10.8.0.2")
	n.daemon("two", key, "openvpn --config /conf --ifconfig 10.8.0.2 10.8.0.1 --proto udp4 --remote one --route "+outside4)
	n.waitScript("two", "ip route get "+outside4+"; "+fetchPage+outside4, "dev tun0 .*client "+machine4)
	n.script("one", "nft delete table ip t")
}

// The backup takes both addresses while the master is cut off, and gives them back.
func testKeepalived(_ *testing.T, n *node) {
	const instance = "vrrp_instance v%d {\ninterface eth0\nversion 3\nvirtual_router_id %[1]d\npriority %d\nadvert_int 0.2\nvirtual_ipaddress {\n%s\n}\n}\n"
	for name, priority := range map[string]int{"one": 200, "two": 100} {
		config := fmt.Sprintf(instance, 4, priority, "172.28.1.100/24") + fmt.Sprintf(instance, 6, priority, "fd00:1::100/64")
		n.daemon(name, config, "keepalived --dont-fork --log-console --vrrp --use-file /conf")
	}
	const ask = "curl -sS -m 1 172.28.1.100 [fd00:1::100]"
	n.waitScript("client", ask, "host-one\nhost-one")
	cut := n.startFault("one", "two,client", "--cut")
	n.waitScript("client", ask, "host-two\nhost-two")
	cut.terminate()
	n.waitScript("client", ask, "host-one\nhost-one")
}

// Two routers exchange the addresses of their loopbacks by OSPF, versions 2 and 3.
func testBIRD(_ *testing.T, n *node) {
	const family = `protocol kernel { ipv%d { export all; }; }
protocol ospf v%d { ipv%[1]d; area 0 { interface "eth0" { hello 1; wait 2; retransmit 2; dead 20; }; stubnet %[3]s; }; }
`
	for i, name := range []string{"one", "two"} {
		own4, own6 := fmt.Sprintf("10.99.0.%d/32", i+1), fmt.Sprintf("fd99::%d/128", i+1)
		n.script(name, "ip addr add "+own4+" dev lo; ip addr add "+own6+" dev lo")
		n.daemon(name, "log stderr all; protocol device {}\n"+fmt.Sprintf(family, 4, 2, own4)+fmt.Sprintf(family, 6, 3, own6),
			"bird -f -c /conf -s /run/bird.ctl")
	}
	n.waitScript("one", "ip route get 10.99.0.2; ip route get fd99::2", "via 172.28.1.12 .*via fe80:")
	n.waitScript("one", fetchPage+"10.99.0.2 [fd99::2]", "host-two\nhost-two")
}

// A client gets a lease, and reaches the outside from that address.
func testDHCP(_ *testing.T, n *node) {
	n.daemon("one", "port=0\nno-ping\ndhcp-range=172.28.1.150,172.28.1.150\ndhcp-leasefile=/tmp/leases", "dnsmasq --no-daemon --conf-file=/conf")
	n.waitScript("client", "busybox udhcpc -i eth0 -n -q -t 2 -T 1 -s /none", "lease of 172.28.1.150 obtained")
	n.script("client", "ip -4 addr flush dev eth0; ip addr add 172.28.1.150/24 dev eth0; ip route add default via 172.28.1.1")
	n.waitScript("client", fetchPage+"172.28.1.12 "+outside4, "host-two\nclient ")
}

// The second responder probes for its name over IPv6, and the first one defends it.
func testAvahi6(_ *testing.T, n *node) {
	for i, name := range []string{"one", "two"} {
		n.script(name, "echo avahi:x:0:0::/: >>/etc/passwd; echo avahi:x:0: >>/etc/group")
		n.daemon(name, "[server]\nhost-name=printer\nuse-ipv4=no\nenable-dbus=no", "avahi-daemon --no-drop-root --no-chroot --no-rlimits --file /conf")
		n.waitScript(name, "busybox cat /log", "Host name is "+[]string{"printer", "printer-2"}[i]+".local")
	}
}
