package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestGuestsAcrossReleases runs guests of the previous release with a manager of this version, and the reverse.
func TestGuestsAcrossReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	for name, programs := range map[string]struct{ manager, guest string }{
		"old guests":  {ovndPath, earlier},
		"old manager": {earlier, ovndPath},
	} {
		t.Run(name+", daemon", func(t *testing.T) {
			t.Parallel()
			l := newLaptop(t, programs.manager)
			l.runOnLinux(programs.guest)
			l.scenario(t)
		})
		t.Run(name+", upgrade", func(t *testing.T) {
			t.Parallel()
			upgradeWithGuests(t, programs.manager, programs.guest)
		})
	}
}

// upgradeWithGuests uses both kinds of guests on an encrypted network, before and after each
// side has changed to the program under test. The invitation has no use left for a guest that
// loses its identity.
func upgradeWithGuests(t *testing.T, managerProgram, guestProgram string) {
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "server", addrs[0]).upInBackground(managerProgram).tolerateAbsence()
	m.must("network", "create", "--opt", "encrypted", "staging")
	m.serve("web", "--network", "staging", "-p", "8080:80", "ovnd/whoami")
	token := m.must("invite", "create", "-q", "team", "--network", "staging", "--replace", "web", "--uses", "2")

	linux, portable := newNode(t, hosts[1], "linux", ""), newNode(t, hosts[2], "portable", "")
	portable.env = []string{"OVND_GUEST_ONLY=1"}
	guests := []*node{linux, portable}
	for _, g := range guests {
		g.exe = guestProgram
		g.byOwner(guestProgram, "up", "--hostname", g.name, "--join", token)
		t.Cleanup(g.killByPID)
		useAsGuest(g, "web")
		g.waitPrints("udp", "status", "--format", "{{.Guest.Link.Path}}")
	}
	testRunReplace(t, linux, m)

	exchangeOfLinux, exchangeOfPortable := echoFrom(linux, "web"), echoFrom(portable, "web")
	exchangeOfLinux("before")
	exchangeOfPortable("before")
	m.upgrade()
	exchangeOfLinux("after")
	exchangeOfPortable("after")

	linux.upgrade()
	portable.exe = ovndPath // the new commands have to find the old daemon
	portable.byOwner(ovndPath, "down")
	portable.byOwner(ovndPath, "up")
	for _, g := range guests {
		g.waitPage("web")
	}
}
