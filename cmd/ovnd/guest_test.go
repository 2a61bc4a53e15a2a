//go:build linux

package main

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func TestInviteCreate(t *testing.T) {
	n := newFakeNode(t)
	end := time.Now().Add(7 * cli.Day)
	n.on("POST /ovnd/invitations", http.StatusCreated, types.Invitation{Name: "carol", Networks: []string{"a"}, Uses: 1, ExpiresAt: end, Token: "OVNDINV-1-x"})
	n.run(t, "invite", "create", "carol", "--network", "a", "--uses", "1").want(t, "Invitation carol lets one machine use a until "+end.Format("Jan 2")+
		" (the default is a week: see --expires).\nTo join as a guest, run the following command. Keep it secret; it is not shown again.\n\n    ovnd up --join OVNDINV-1-x\n\n", "", 0)
	n.run(t, "invite", "create", "-q", "carol", "--network", "a,b", "--replace", "web", "--expires", "1h", "--bandwidth", "1kB", "--addr", "h.test").want(t, "OVNDINV-1-x\n", "", 0)
	n.last(t, "POST /ovnd/invitations").wantBody(t, `{"Name":"carol","Networks":["a","b"],"Replace":["web"],"Expires":3600,"Bandwidth":1000,"Managers":["h.test"]}`)
}

func TestGuestLs(t *testing.T) {
	n := newFakeNode(t)
	then, from := time.Now().Add(-3*time.Hour), netip.MustParseAddr("192.0.2.7")
	alice := types.Guest{ID: "a1", Name: "alice", Invitation: "team", InvitationID: "i1", State: types.GuestConnected, Networks: []string{"a", "b"}, From: from, Since: then}
	n.on("GET /ovnd/guests", 0, []types.Guest{alice, {
		ID: "b2", Name: "bob", Invitation: "ci", State: types.GuestEnded, Networks: []string{"a"}, From: from, EndedAt: then, EndReason: "it expired",
	}})
	n.run(t, "guest", "ls", "-a").want(t, `ID        NAME      INVITATION   NETWORKS   FROM        EXPIRES   STATUS
a1        alice     team         a,b        192.0.2.7   never     connected 3 hours ago
b2        bob       ci           a          192.0.2.7   -         ended 3 hours ago: it expired
`, "", 0)
	for flags, want := range map[string]string{
		"-q": "a1\n", "-q -f state=ended": "b2\n", "-qa -f network=a -f name=b": "b2\n", "-qa -f name=al -f name=bo": "a1\nb2\n",
		"-qa -f invitation=te": "", "--format {{.Name}}:{{.State}}": "alice:connected\n",
	} {
		n.run(t, append([]string{"guest", "ls"}, strings.Fields(flags)...)...).want(t, want, "", 0)
	}
	if r := n.run(t, "guest", "ls", "--format", "json"); !strings.Contains(r.out, `"Name":"alice"`) {
		t.Errorf("%+v", r)
	}
	if r := n.run(t, "guest", "ls", "--format", "{{.Size}}"); r.code == 0 {
		t.Errorf("an unknown field: %+v", r)
	}
	n.run(t, "guest", "ls", "-f", "os=x").want(t, "", "invalid filter 'os': want id, invitation, name, network, state\n", 1)

	n.on("GET /ovnd/guests/alice", 0, alice)
	n.on("DELETE /ovnd/guests/a1", http.StatusNoContent, nil)
	n.on("GET /ovnd/invitations/i1", 0, types.Invitation{Name: "team", State: types.InvitationActive})
	n.run(t, "guest", "inspect", "-f", "{{.From}}", "alice").want(t, "192.0.2.7\n", "", 0)
	n.run(t, "guest", "rm", "nobody", "alice").want(t, "alice\n", `WARNING: the token of invitation team still admits new machines, alice too. "ovnd invite rm team" ends the invitation, and the access of all its guests.
Error response from daemon: no answer for GET /ovnd/guests/nobody
`, 1)
}

func TestUpRefusesForGuests(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	up := func(args ...string) result {
		return ovndCommand(t, append([]string{"--state-dir", shortDir(t), "up"}, args...)...)
	}
	up("--join", "OVNDINV-1-x", "--label", "a=b", "--no-relay").want(t, "", "a guest runs no tasks and listens on no port of the swarm: leave out --label and --no-relay\n", 1)
	t.Setenv("OVND_ADVERTISE_ADDR", "192.0.2.1")
	if r := up("--join", "OVNDINV-1-x"); r.code != 1 || !strings.HasPrefix(r.err, "Ignored, because this is a guest: --advertise-addr.\n") {
		t.Errorf("a damaged token, and a member's option in the environment: %+v", r)
	}
	t.Setenv(cli.GuestOnlyEnv, "1")
	for _, r := range []result{up(), up("--join", "SWMTKN-1-x", "192.0.2.1"), ovndCommand(t, "--state-dir", shortDir(t), "upgrade")} {
		if r.code != 1 || !strings.Contains(r.err, "needs Linux: ") {
			t.Errorf("%+v", r)
		}
	}
}

func TestEnvShells(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /ovnd/env", 0, types.ProxyEnv{Env: []string{"A=b"}, PAC: "http://127.0.0.1:1080/p"})
	n.run(t, "env", "--shell", "powershell").want(t, "$Env:A = 'b'\n# PAC URL for browsers: http://127.0.0.1:1080/p\n", "", 0)
	n.run(t, "env", "--shell", "cmd").want(t, "set \"A=b\"\nrem PAC URL for browsers: http://127.0.0.1:1080/p\n", "", 0)
}
