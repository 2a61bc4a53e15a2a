package e2e

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/lab"
)

// TestImagesWithoutTUN runs containers on a node without TUN devices. They are
// connected to their networks like all others.
func TestImagesWithoutTUN(t *testing.T) {
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	n := newNode(t, hosts[1], "n2", addrs[1]).up("--tun", "never", "--join", m.token("worker"), hostPort(addrs[0], 2377))
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("far", "--network", "net", "--constraint", "node.hostname==n1", "ovnd/whoami")
	m.serve("app", "--network", "net", "--constraint", "engine.labels.ovnd.tun==false", "--constraint", "engine.labels.ovnd.containers==true",
		"--replicas", "2", "-p", "8080:80", "--mount", "type=volume,source=kept,target=/data", "team/app:1")

	curl := func(url string) []string { return []string{"curl", "-sS", "--max-time", "10", url} }
	answers := func(who string, ask func() result) {
		t.Helper()
		hosts := make(map[string]bool)
		n.eventually("both replicas answer "+who, func() error {
			r := ask()
			if host := line(r.stdout, "host"); host != "" {
				hosts[host] = true
			}
			if len(hosts) != 2 {
				return fmt.Errorf("%v, %+v", hosts, r)
			}
			return nil
		})
	}
	atPort := func() result { return n.program(nil, "curl", curl("http://" + n.addr + ":8080/")[1:]...) }
	answers("another node's sandbox", func() result {
		return m.run(append([]string{"run", "--network", "net", "--"}, curl("http://app/")...)...)
	})
	answers("at the published port", atPort)
	answers("each other", func() result { return n.run(append([]string{"exec", "app.1"}, curl("http://app/")...)...) })
	for _, name := range []string{"far", "tasks.far"} {
		n.waitMentions("service: far\n", append([]string{"exec", "app.1"}, curl("http://"+name+"/")...)...)
	}
	if got := n.must("exec", "app.1", "sh", "-c", "id -u; echo $http_proxy; [ -s /data/first ]; echo $?"); got != "0\n\n0" {
		t.Errorf("user, proxy and volume of a container: %q", got)
	}

	t.Run("docker run", func(t *testing.T) {
		lab.Program(t, "docker")
		// The node gets the image's name from the other node, because there is no
		// registry.
		n.mustDocker("run", "-d", "--name", "late", "-p", "8081:80", "team/app:1")
		n.mustDocker("network", "connect", "net", "late")
		// The host name stands for the present addresses.
		address := n.mustDocker("inspect", "-f", `{{(index .NetworkSettings.Networks "net").IPAddress}}`, "late")
		if hosts := n.mustDocker("exec", "late", "cat", "/etc/hosts"); !strings.Contains(hosts, address+"\t") {
			t.Errorf("/etc/hosts lacks %s: %s", address, hosts)
		}
		answers("a container that was connected while it ran", func() result { return dockerCLI(n, append([]string{"exec", "late"}, curl("http://app/")...)...) })
		n.waitAnswer("http://127.0.0.1:8081/")
		n.mustDocker("rm", "-f", "late")
		// On the machine's network the names are the machine's, unless the user says otherwise.
		machine, err := os.ReadFile("/etc/hosts")
		if err != nil {
			t.Fatal(err)
		}
		got := n.mustDocker("run", "--rm", "--network", "host", "--dns", "192.0.2.5", "team/app:1", "cat", "/etc/resolv.conf", "/etc/hosts")
		if want := "nameserver 192.0.2.5\n" + strings.TrimSpace(string(machine)); got != want {
			t.Errorf("names on the machine's network:\n%s\nwant\n%s", got, want)
		}
	})

	before := n.must("exec", "app.1", "cat", "/proc/1/stat")
	n.kill()
	n.up("--tun", "never")
	answers("after a restart of their node", atPort)
	after := n.must("exec", "app.1", "cat", "/proc/1/stat")
	if began := 21; strings.Fields(after)[began] != strings.Fields(before)[began] {
		t.Error("the container was started again")
	}
	checkStatus(t, n)
}
