package sidecar

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
)

func TestCheck(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.URL.Query().Get("status"))
		w.Header().Set("Location", "/?status=500")
		w.WriteHeader(status)
	}))
	defer app.Close()
	port := app.Listener.Addr().(*net.TCPAddr).AddrPort().Port()
	for status, healthy := range map[string]bool{"200": true, "302": true, "404": false, "503": false} {
		check, err := ParseCheck("/?status=" + status)
		if err != nil {
			t.Fatal(err)
		}
		if err := check.Run(t.Context(), port); (err == nil) != healthy {
			t.Errorf("status %s: %v", status, err)
		}
	}
	check, _ := ParseCheck(":" + strconv.Itoa(int(port)) + "/?status=204")
	if err := check.Run(t.Context(), 0); err != nil {
		t.Errorf("with a port of its own: %v", err)
	}
	for _, bad := range []string{"", "healthz", ":80", ":0/", ":x/", "host:80/", "http://host/", "/%zz"} {
		if got, err := ParseCheck(bad); err == nil {
			t.Errorf("%q is read as %+v", bad, got)
		}
	}
}

func TestVerdicts(t *testing.T) {
	const secret = "hunter2"
	serving := types.SidecarState{Service: "web", Task: "web.pod", Ready: true}
	cold := types.SidecarState{Service: "web", Task: "web.pod"}
	missing := types.SidecarState{Service: "web", Error: secret}
	for _, c := range []struct {
		name, state, warning string
		app                  types.SidecarState
		forward              string
		passes               string
	}{
		{"serving", "active", "", serving, "db:5432", "startup liveness readiness"},
		{"a whole service", "active", "", serving, "db", "startup liveness readiness"},
		{"a forward is closed", "active", "", serving, "cache", "liveness readiness"},
		{"the application warms up", "active", "", cold, "db", "startup liveness"},
		{"no such service", "active", "", missing, "db", "liveness"},
		{"no manager", "pending", types.WarnNoManager, missing, "db", "liveness readiness"},
		{"no leader", "active", types.WarnNoLeader, missing, "db", "liveness readiness"},
		{"no manager and no application", "pending", types.WarnNoManager, cold, "db", "liveness"},
		{"a full disk", "active", types.WarnDiskFull, serving, "db", "startup liveness"},
		{"no access", "error", types.WarnAccessEnded, missing, "db", ""},
	} {
		s := &types.Status{
			Role: "guest", Guest: new(types.GuestStatus), State: c.state, Error: secret, Sidecars: []types.SidecarState{c.app},
			Proxies: []types.ProxyState{{Kind: "forward", Target: "db:5432"}},
		}
		if c.warning != "" {
			s.Warnings = []types.Warning{{Code: c.warning, Level: types.LevelError, Cause: secret}}
		}
		for probe, err := range map[string]error{
			"startup": checkStarted(s, []types.ForwardRequest{{Target: c.forward}}), "liveness": checkLive(s), "readiness": checkReady(s),
		} {
			if (err == nil) != strings.Contains(c.passes, probe) {
				t.Errorf("%s: %s: %v", c.name, probe, err)
			}
			if err != nil && strings.Contains(err.Error(), secret) {
				t.Errorf("%s: %s quotes another error: %v", c.name, probe, err)
			}
		}
	}
}

func TestVerdictOverALife(t *testing.T) {
	o := Options{IsSidecar: true, TokenFile: new(TokenFile), Life: new(Life)}
	s := &types.Status{Role: "guest", Guest: new(types.GuestStatus), State: "active", Sidecars: []types.SidecarState{{Service: "web", Error: "none"}}}
	want := func(when string, started, ready, live bool) {
		t.Helper()
		if h := o.Judge(s); (h.NotStarted == "") != started || (h.NotReady == "") != ready || (h.NotLive == "") != live {
			t.Errorf("%s: %+v", when, h)
		}
	}
	want("without its service", false, false, true)
	s.Sidecars[0] = types.SidecarState{Service: "web", Task: "web.pod", Ready: true}
	want("serving", true, true, true)
	s.State, s.Warnings = "error", []types.Warning{{Code: types.WarnAccessEnded, Level: types.LevelError}}
	want("waiting for its token file", true, false, true)
	o.TokenFile = nil
	want("without access and without a file", true, false, false)
	s.State, s.Warnings = "active", nil
	o.Life.SetStopping()
	want("stopping", true, false, true)
}
