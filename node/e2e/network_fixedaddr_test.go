package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// fixedStack asks for the addresses that the allocator would choose first, for services that start last. The second
// network exists before the stack, and one address lies outside its range.
const fixedStack = `x-quick: &quick {update_config: {monitor: 1ms}, restart_policy: {delay: 1ms}}
services:
  early: {image: ovnd/whoami, networks: [own, shared], deploy: {<<: *quick, replicas: 2}}
  web:
    image: ovnd/whoami
    depends_on: [early]
    networks: {own: {ipv4_address: 10.60.0.2}, shared: {ipv4_address: 10.61.0.200}}
    deploy: {<<: *quick, replicas: 2}
  db:
    image: ovnd/whoami
    depends_on: [early]
    networks: {own: {ipv4_address: 10.60.0.3}, shared: {ipv4_address: 10.61.0.2}}
    deploy: {<<: *quick, endpoint_mode: dnsrr, placement: {constraints: [node.labels.db==true]}}
networks: {own: {ipam: {config: [{subnet: 10.60.0.0/24}]}}, shared: {external: true}}`

// waitFixed waits until a name gives an address on the network shared, and a task of host answers there.
func (n *node) waitFixed(name, addr, host string) {
	n.t.Helper()
	script := fmt.Sprintf(`getent hosts %s; exec 3<>/dev/tcp/%s/80 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && cat <&3`, name, addr)
	eventually.NoError(n.t, name+" answers at "+addr, func() error {
		out, err := n.try("run", "--network", "shared", "--", "timeout", "5", "bash", "-c", script)
		if err == nil && (!strings.HasPrefix(out, addr+" ") || !strings.Contains(out, host)) {
			err = fmt.Errorf("it prints %q", out)
		}
		return err
	})
}

// waitTaskAt waits until the running task of a service is on a node, and has an address.
func (n *node) waitTaskAt(service string, on *node, addr string) {
	n.t.Helper()
	n.waitMentions(on.name+" Running", "service", "ps", "--filter", "desired-state=running", "--format", "{{.Node}} {{.CurrentState}}", service)
	task := n.must("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", service)
	n.waitFixed(service, addr, task)
}

func TestFixedAddresses(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("network", "create", "--attachable", "--subnet", "10.61.0.0/24", "--ip-range", "10.61.0.0/28", "shared")
	m.must("node", "update", "--label-add", "db=true", w.name)
	m.wantResult(m.deployFile("f", fixedStack, "--detach=false"), 0)
	m.waitFixed("f_web", "10.61.0.200", "service: f_web")
	m.waitTaskAt("f_db", w, "10.61.0.2")
	m.waitMentions(" 10.60.0.2/24 ", "service", "inspect", "-f", "{{range .Endpoint.VirtualIPs}} {{.Addr}} {{end}}", "f_web")
	testRefusedAddresses(m)

	// An update, and another address.
	m.wantResult(m.run("service", "update", "-q", "--force", "--update-order", "start-first", "f_db"), 0, "start-first becomes stop-first")
	m.waitTaskAt("f_db", w, "10.61.0.2")
	r := m.run("service", "update", "-q", "--network-rm", "shared", "--network-add", "name=shared,ip=10.61.0.201", "f_web")
	m.wantResult(r, 0, "address on network shared changes to 10.61.0.201")
	m.waitFixed("f_web", "10.61.0.201", "service: f_web")

	// A new leader keeps the address of a service without tasks. Its allocator begins at the start of the range.
	m.must("service", "scale", "-d", "f_db=0")
	m.waitPrints("0/0", "service", "ls", "--filter", "name=f_db", "--format", "{{.Replicas}}")
	m.down()
	m.up()
	m.serve("later", "--network", "shared", "ovnd/whoami")
	m.must("service", "scale", "-d", "f_db=1")
	m.waitTaskAt("f_db", w, "10.61.0.2")
	m.waitFixed("f_web", "10.61.0.201", "service: f_web")

	// The task's node dies.
	m.must("node", "update", "--label-add", "db=true", m.name)
	w.kill()
	w.killTasks()
	m.waitTaskAt("f_db", m, "10.61.0.2")
}

func testRefusedAddresses(m *node) {
	for network, want := range map[string]string{
		"name=shared,ip=10.61.0.200": "in use on network shared by service f_web",
		"name=shared,ip=10.61.0.2":   "in use on network shared by service f_db",
		"name=shared,ip=10.61.0.4":   "in use on network shared by",
		"name=shared,ip=10.62.0.2":   "outside the network's subnet 10.61.0.0/24",
		"name=shared,ip=10.61.0.1":   "is the gateway",
		"name=host,ip=10.61.0.9":     "network host has no subnet",
	} {
		m.wantResult(m.run("service", "create", "-d", "--network", network, "ovnd/whoami"), 1, want)
	}
	m.wantResult(m.run("service", "scale", "-d", "f_db=2"), 1, "only one task can have the address")
	m.wantResult(m.run("run", "--network", "shared", "--ip", "10.61.0.200", "--", "true"), 125, "by service f_web")
	const file = "services: {a: {image: ovnd/whoami, networks: {default: {ipv4_address: %s}}}, b: {image: ovnd/whoami, networks: {default: {ipv4_address: 10.63.0.9}}}}\n" +
		"networks: {default: {ipam: {config: [{subnet: 10.63.0.0/24}]}}}"
	for addr, want := range map[string]string{"10.63.0.9": "in use .* by service r_a", "10.64.0.9": "outside", "10.63.0.1": "gateway", "ten": "ipv4_address"} {
		r := m.deployFile("r", fmt.Sprintf(file, addr))
		if m.wantResult(r, 1, want); r.stdout != "" {
			m.t.Errorf("%s: a refused file has changed something:\n%s", addr, r.stdout)
		}
	}
}
