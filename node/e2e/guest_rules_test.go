package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestGuestsAndRules: db accepts api and the invitation dba, and api accepts only db. Guests are told which rule
// refuses them, and a program in api's place has api's rules in both directions.
func TestGuestsAndRules(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	lab.Program(t, "python3")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "--attachable", "shop")
	m.serve("db", "--network", "shop", "--label", "ovnd.allow.80=api,invite:dba", "ovnd/whoami")
	m.serve("api", "--network", "shop", "--label", "ovnd.allow.80=db", "ovnd/whoami")
	join := func(name, env string, options ...string) *node {
		g := newNode(t, hosts[0], name, "")
		g.env = []string{env}
		g.start("up", "--foreground", "--hostname", name, "--join", m.must(append([]string{"invite", "create", "-q", "--network", "shop", name}, options...)...))
		g.waitReady()
		return g
	}
	dev, dba := join("dev", "OVND_GUEST_ONLY=", "--replace", "api"), join("dba", "OVND_GUEST_ONLY=1", "--allow", "db:80", "--allow", "db:7")

	dba.waitMentions("service: db", curlAfter("http://db/", "run", "--")...)
	dba.refuses("needs the label ovnd.allow.7=invite:dba", "nc", "db", "7")
	dba.refuses("invitation dba allows only db:80, db:7", "nc", "db", "81")
	dba.refuses("no such name", "nc", "api", "80")
	dba.waitMentions("ovnd.allow.7", curlAfter("http://db:7/", "run", "--")...)
	dev.refuses("add invite:dev to its label ovnd.allow.80", "nc", "db", "80")
	m.refuses("add nodes to its label ovnd.allow.80", "nc", "--network", "shop", "db", "80")

	for _, n := range []*node{dev, m} {
		s := n.sandbox([]string{"--replace", "api", "--network", "shop", "--name", "mine"}, "sh", "-c",
			`curl -sS http://db/; python3 -m http.server 80 & read line; kill $!`)
		s.waitOutput("service: db")
		s.waitOutput("leads to the command's port 80")
		for _, to := range []string{"api", "mine"} {
			if r := m.run(curlAfter("http://"+to+"/", "run", "--network", "shop", "--")...); r.code != curlRefused {
				t.Errorf("%s replaces api, and a command asks %s: %+v", n.name, to, r)
			}
		}
		fmt.Fprintln(s.stdin)
		s.process.Wait()
	}
	eventually.NoError(dev.t, "the guest no longer counts as api", func() error {
		if r := dev.runWith(strings.NewReader(""), "nc", "db", "80"); !strings.Contains(r.stderr, "ovnd.allow.80") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// curlRefused is curl's exit status if it cannot connect.
const curlRefused = 7
