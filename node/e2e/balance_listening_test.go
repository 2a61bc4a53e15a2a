package e2e

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// challengeMain acts as an ACME client and its authority in one: after a delay it listens, and at once connects to each
// address. It prints the first failure, or "proved".
func challengeMain(delay string, addrs []string) {
	pause, _ := time.ParseDuration(delay)
	time.Sleep(pause)
	l, err := net.Listen("tcp4", ":"+cmp.Or(os.Getenv("PORT"), "80"))
	if err != nil {
		fatal(err)
	}
	go serve(l, func(c net.Conn) { fmt.Fprint(c, "token") })
	results := make(chan error)
	for _, addr := range addrs {
		go func() { results <- fetchToken(addr) }()
	}
	for range addrs {
		err = cmp.Or(err, <-results)
	}
	fmt.Println("challenge:", cmp.Or[any](err, "proved"))
	os.Exit(0)
}

func fetchToken(addr string) error {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = io.ReadFull(c, make([]byte, len("token")))
	return err
}

// A connection succeeds as soon as the task listens: at its own node and at another one.
func TestConnectionAsSoonAsTaskListens(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	bare := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs(noTUN...)...)
	m.must("network", "create", "--driver", "overlay", "net")
	// The nodes exchange packets by now, so a failure below is not one of their first contact.
	m.serve("web", "--constraint", "node.hostname==n1", "-p", "7000:80", "ovnd/whoami")
	bare.waitAnswer("http://" + hostPort(bare.addr, 7000) + "/")
	for i, c := range []struct{ node, delay, mode string }{
		{"n1", "0s", "ingress"}, {"n1", "300ms", "ingress"}, {"n1", "0s", "host"}, {"n2", "0s", "ingress"}, {"n2", "300ms", "ingress"},
	} {
		name, port := fmt.Sprint("job", i), 7001+i
		to := []string{hostPort(m.addr, port)}
		if c.mode == "ingress" {
			to = append(to, hostPort(bare.addr, port))
		}
		m.must(append([]string{
			"service", "create", "-d", "--name", name, "--mode", "replicated-job", "--constraint", "node.hostname==" + c.node, "--network", "net",
			"-p", "target=80,mode=" + c.mode + ",published=" + strconv.Itoa(port), "--env", agentEnv + "=1", "host", testProgram(t), "challenge", c.delay,
		}, to...)...)
		m.waitMentions("challenge:", "service", "logs", "--raw", name)
		if said := m.must("service", "logs", "--raw", name); !strings.Contains(said, "proved") {
			t.Errorf("%+v: %s", c, said)
		}
	}
}
