package apiserver

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/api/types/system"
	"github.com/moby/moby/api/types/volume"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/model"
)

// readOnlyServer returns routes that include all readable ones, and their handler. Only those of fakeNode can be called.
func readOnlyServer() ([]router.Route, http.Handler) {
	f := newFakeNode()
	s := f.server(model.NewEventLog())
	all := slices.Concat(
		f.routes(s), CounterRoutes(struct{ CounterBackend }{}, nil, nil), InvitationRoutes(struct{ GuestSource }{}),
		apicore.ReconnectRoutes(nil), BackupRoutes(nil, nil), missingRoutes(),
	)
	return all, s.handler(all, http.NotFoundHandler())
}

// askReadOnly sends a request of a read-only client.
func askReadOnly(t *testing.T, h http.Handler, method, path string) *httptest.ResponseRecorder {
	answer := httptest.NewRecorder()
	h.ServeHTTP(answer, httptest.NewRequestWithContext(withAccess(t.Context(), func() bool { return true }), method, path, nil))
	return answer
}

// Each route is refused, unless the allowlist has it. So is a new one.
func TestReadOnlyRoutes(t *testing.T) {
	all, s := readOnlyServer()
	variable, exists := regexp.MustCompile(`\{.*?\}`), make(map[string]bool)
	for _, route := range readOnlyRoutes(all) {
		name := route.Method() + " " + route.Path()
		if exists[name] = true; readable[name] != nil {
			continue
		}
		request := httptest.NewRequest(route.Method(), variable.ReplaceAllString(route.Path(), "x"), nil)
		if err := route.Handler()(t.Context(), httptest.NewRecorder(), request, nil); !cerrdefs.IsPermissionDenied(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name := range readable {
		if method, _, _ := strings.Cut(name, " "); !exists[name] || method != http.MethodGet && method != http.MethodHead {
			t.Errorf("%s is no route that only reads", name)
		}
	}
	for _, call := range []string{
		"POST /services/create", "POST /v1.20/containers/create", "DELETE /v1.47/services/web", "POST /containers/web/exec",
		"GET /swarm/unlockkey", "GET /containers/web/archive?path=/json", "GET /containers/web/export", "GET /containers/web/top",
		"GET /containers/web/attach/ws", "GET /images/get", "GET /images/web/get", "GET /images/web/history", "GET /exec/1/json",
		"GET /ovnd/invitations", "GET /ovnd/env", "GET /ovnd/status", "GET /ovnd/upstream", "POST /ovnd/backup", "POST /session",
	} {
		method, path, _ := strings.Cut(call, " ")
		if got := askReadOnly(t, s, method, path); got.Code != http.StatusForbidden || !strings.Contains(got.Body.String(), `without \":ro\"`) {
			t.Errorf("%s: status %d, %s", call, got.Code, got.Body)
		}
	}
	if got := askReadOnly(t, s, http.MethodPost, "/Plugin.Activate"); !strings.Contains(got.Body.String(), `"message"`) {
		t.Errorf("Docker's driver has answered: %s", got.Body)
	}
}

// These are the calls of Traefik, caddy-docker-proxy and Prometheus, without those for single objects.
func TestReadOnlyDiscovery(t *testing.T) {
	_, s := readOnlyServer()
	for _, path := range []string{"/_ping", "/version", "/info", "/services", "/tasks", "/nodes", "/networks", "/containers/json", "/events?until=1"} {
		if got := askReadOnly(t, s, http.MethodGet, "/v1.44"+path); got.Code != http.StatusOK {
			t.Errorf("%s: status %d, %s", path, got.Code, got.Body)
		}
	}
}

func TestReadOnlyAnswers(t *testing.T) {
	const secret, public = "c2VjcmV0", "public"
	words, options := []string{secret}, map[string]string{"password": secret}
	labels, health := map[string]string{"Command": public}, &container.HealthConfig{Test: words}
	task := swarm.TaskSpec{LogDriver: &swarm.Driver{Options: options}, ContainerSpec: &swarm.ContainerSpec{
		Command: words, Args: words, Env: []string{public + "=" + secret}, Healthcheck: health,
		Mounts: []mount.Mount{{VolumeOptions: &mount.VolumeOptions{DriverConfig: &mount.Driver{Options: options}}}},
	}}
	config := swarm.Config{ID: public, Spec: swarm.ConfigSpec{Data: []byte("secret")}} // in base64 it is the constant
	for name, answer := range map[string]any{
		"swarm":   swarm.Swarm{ID: public, JoinTokens: swarm.JoinTokens{Worker: secret}, Spec: swarm.Spec{CAConfig: swarm.CAConfig{SigningCAKey: secret}}},
		"service": []swarm.Service{{Spec: swarm.ServiceSpec{TaskTemplate: task}, PreviousSpec: &swarm.ServiceSpec{TaskTemplate: task}}},
		"configs": []swarm.Config{config},
		"volume":  volume.Volume{Labels: labels, Options: options},
		"info":    system.Info{Name: public, HTTPProxy: secret, HTTPSProxy: secret},
		"list": container.Summary{Command: secret, NetworkSettings: &container.NetworkSettingsSummary{
			Networks: map[string]*network.EndpointSettings{"Test": {NetworkID: public}},
		}},
		"container": container.InspectResponse{
			Args: words, Config: &container.Config{Cmd: words, Entrypoint: words, Env: []string{"A=" + secret}, Healthcheck: health},
			State:      &container.State{Health: &container.Health{Status: public, Log: []*container.HealthcheckResult{{Output: secret}}}},
			HostConfig: &container.HostConfig{LogConfig: container.LogConfig{Config: options}},
		},
	} {
		if full, _ := json.Marshal(answer); !strings.Contains(string(full), secret) {
			t.Errorf("%s has no secret", name)
		}
		if got, err := adapted(t, blanked, answer); strings.Contains(got, secret) || !strings.Contains(got, public) || err != nil {
			t.Errorf("%s: %s, %v", name, got, err)
		}
	}
	if got, err := adapted(t, onlyProxyConfig, config); got != "" || !cerrdefs.IsPermissionDenied(err) {
		t.Errorf("a config: %s, %v", got, err)
	}
	config.Spec.Labels = map[string]string{"caddy": ""}
	if got, err := adapted(t, onlyProxyConfig, config); !strings.Contains(got, secret) || err != nil {
		t.Errorf("a proxy's config: %s, %v", got, err)
	}
	if got := withoutCommand(events.Message{Action: events.ActionExecStart + ": " + secret}); got.Action != events.ActionExecStart {
		t.Errorf("the event is %s", got.Action)
	}
}

// adapted returns what a read-only client gets of an answer.
func adapted(t *testing.T, adapt func(httputils.APIFunc) httputils.APIFunc, answer any) (string, error) {
	serve := adapt(func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		return httputils.WriteJSON(w, http.StatusOK, answer)
	})
	got := httptest.NewRecorder()
	err := serve(t.Context(), got, httptest.NewRequest(http.MethodGet, "/", nil), nil)
	return got.Body.String(), err
}
