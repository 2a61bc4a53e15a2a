//go:build linux

package guest_test

import (
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// replaceWeb creates the service web, and lets a new guest replace it.
func replaceWeb(t *testing.T, m *guesttest.Manager) (*guest.Client, *guest.Endpoint, *guest.Replacement) {
	t.Helper()
	m.Swarm.AddService(model.ServiceOutline{Name: "web", Env: []string{"A=1"}, HostPorts: []directory.Port{{Target: 80}}}, "staging", "prod")
	c := m.Join(types.InviteRequest{Replace: []string{"web"}})
	e := guesttest.Attach(t, c, "staging")
	r, err := e.ReplacePorts(t.Context(), "web", wire.Ports{})
	guesttest.Check(t, err)
	return c, e, r
}

func isReplaced(s *guesttest.Swarm) bool {
	return slices.ContainsFunc(s.Endpoints("staging"), func(ep directory.Endpoint) bool { return ep.Replaces })
}

func TestReplaceAndClose(t *testing.T) {
	m := guesttest.Start(t)
	c, e, r := replaceWeb(t, m)
	if !isReplaced(m.Swarm) || !strings.Contains(r.Warning(), "host mode") {
		t.Errorf("replaced: %t, with the warning %q", isReplaced(m.Swarm), r.Warning())
	}
	want := guest.Replaceable{Service: "web", Networks: []string{"staging"}, Env: []string{"A=1"}}
	if got, err := c.Replaceable(t.Context(), "WEB"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v; want %+v", got, err, want)
	}
	for _, second := range []*guest.Endpoint{e, guesttest.Attach(t, c, "staging")} {
		_, err := second.ReplacePorts(t.Context(), "web", wire.Ports{})
		guesttest.WantError(t, err, cerrdefs.ErrConflict, "has replaced service web already")
	}
	r.Close()
	guesttest.WantError(t, guesttest.Ended(t, r), net.ErrClosed, "")
	eventually.Within(guesttest.Patience).True(t, "the tasks serve again", func() bool { return !isReplaced(m.Swarm) })
}

func TestReplacementEndsWithItsEndpoint(t *testing.T) {
	m := guesttest.Start(t)
	_, e, r := replaceWeb(t, m)
	e.Close()
	guesttest.WantError(t, guesttest.Ended(t, r), net.ErrClosed, "")
	eventually.Within(guesttest.Patience).True(t, "all is released", func() bool { return !isReplaced(m.Swarm) && len(m.Swarm.Leases()) == 0 })
}

func TestReplacementEndsWithItsService(t *testing.T) {
	m := guesttest.Start(t)
	c, e, r := replaceWeb(t, m)
	m.Swarm.RemoveService("web")
	guesttest.WantError(t, guesttest.Ended(t, r), cerrdefs.ErrUnavailable, "service web was removed")
	guesttest.Check(t, e.Err())
	_, err := c.Replaceable(t.Context(), "web")
	guesttest.WantError(t, err, cerrdefs.ErrNotFound, "does not exist")
}

func TestReplacementOutlivesARestartOfTheManager(t *testing.T) {
	m := guesttest.Start(t)
	_, _, r := replaceWeb(t, m)
	m.Stop()
	if isReplaced(m.Swarm) {
		t.Error("the tasks do not serve while the guest is away")
	}
	m.Resume()
	eventually.Within(guesttest.Patience).True(t, "the guest replaces the service again", func() bool { return isReplaced(m.Swarm) })
	guesttest.Check(t, r.Err())
}

// The session still answers a request after the manager has ended its replacement.
func TestReplacementOutlivesARestartDuringARequest(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "db"}, "staging")
	c := m.Join(types.InviteRequest{Replace: []string{"web", "db"}})
	e := guesttest.Attach(t, c, "staging")
	r, err := e.ReplacePorts(t.Context(), "web", wire.Ports{})
	guesttest.Check(t, err)

	var running sync.WaitGroup
	proceed, stopped := make(chan struct{}), make(chan struct{})
	m.BeforeWrite(sync.OnceFunc(func() {
		running.Go(func() { m.Stop(); close(stopped) })
		<-proceed
	}))
	running.Go(func() { _, _ = e.ReplacePorts(t.Context(), "db", wire.Ports{}) }) // it may fail, or wait for the restart
	eventually.Within(guesttest.Patience).True(t, "the tasks serve again", func() bool { return !isReplaced(m.Swarm) })
	close(proceed)
	<-stopped
	m.Resume()
	running.Wait()
	guesttest.Check(t, r.Err())
	eventually.Within(guesttest.Patience).True(t, "the guest replaces the service again", func() bool { return isReplaced(m.Swarm) })
}

func TestReplacementIsLostToAnotherGuest(t *testing.T) {
	m := guesttest.Start(t)
	_, _, r := replaceWeb(t, m)
	lease := m.Swarm.Leases()[1] // after the endpoint's
	m.Stop()
	m.Swarm.Edit(func(o *model.Outline) { o.Managers = append(o.Managers, model.ManagerOutline{ID: "b"}) })
	m.Swarm.RemoveLease(lease)
	m.PutLease(lease, `{"Guest":"g","Manager":"b","ServiceID":"s","By":"dave"}`)
	m.Resume()
	guesttest.WantError(t, guesttest.Ended(t, r), cerrdefs.ErrConflict, "replaced by dave")
}
