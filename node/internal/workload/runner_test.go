package workload

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
)

// assigned is a Swarm that has assigned one task, and wants none to run.
type assigned string

func (a assigned) HasTask(id string) bool                               { return id == string(a) }
func (assigned) WantsRunning(string) bool                               { return false }
func (assigned) WatchRunning(context.Context, func(model.RunningTasks)) {}

// testRunner returns a runner that starts no processes.
func testRunner(t testing.TB) *Runner {
	t.Helper()
	dir := t.TempDir()
	cfg := &config.Config{Hostname: "test", Log: slog.New(slog.DiscardHandler)}
	dirs := &config.Folders{RunDir: dir, ImageDir: dir}
	im, err := images.Open(cfg, dirs)
	if err != nil {
		t.Fatal(err)
	}
	r, err := New(Config{Node: cfg, Folders: dirs, TUN: types.TUNState{Sandboxes: true}, Overlay: new(overlay.Overlay), Images: im, Events: model.NewEventLog()}, assigned(""))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// joinedRunner is like testRunner, on real networks.
func joinedRunner(t *testing.T) *Runner {
	t.Helper()
	r := testRunner(t)
	o, m, _ := overlaytest.Start(t, r.cfg.Events)
	r.cfg.Overlay = o
	r.Join(m, nil)
	return r
}

// serviceRecord returns the record of a service's task on one network and the gateway bridge.
func serviceRecord() *record {
	device := func(name, networkID, networkName, prefix string) sandbox.Interface {
		addr := netip.MustParsePrefix(prefix)
		return sandbox.Interface{
			Name: name, NetworkID: networkID, NetworkName: networkName, EndpointID: "ep-" + name,
			Addrs: []netip.Prefix{addr}, MAC: encap.EndpointMAC(addr.Addr()), MTU: 1450, Queues: 1,
		}
	}
	own, bridge := device("eth0", "net1", "my_net", "10.10.0.5/24"), device("eth1", overlay.BridgeID, overlay.BridgeID, "172.18.0.2/16")
	return &record{
		Created: time.Date(2026, 11, 22, 17, 27, 30, 0, time.UTC),
		Spec: sandbox.Spec{
			ID: strings.Repeat("ab", 32), Name: "my-test.1.js3kw89zbb09plu86jn1xnsy6", Hostname: "box", Token: "secret",
			Interfaces: []sandbox.Interface{own, bridge},
		},
		Attachments: []attachment{{TaskID: "t1", Network: overlaytest.Network, Addrs: own.Addrs, Aliases: []string{"www"}}},
		Bridge:      bridge.Addrs[0].Addr(),
		Task: &taskRecord{Launched: true, Task: model.Task{
			ID: "t1", Image: "nginx:latest", Command: "nginx", Args: []string{"-g", "daemon off;"}, Env: []string{"A=b"},
			StopSignal: "SIGQUIT", StopGrace: 3 * time.Second,
			Health: &model.HealthConfig{Test: []string{"CMD", "true"}, Retries: 2},
			Mounts: []model.TaskMount{{Source: "/srv", Target: "/data", ReadOnly: true}},
			Ports: []model.TaskPort{
				{Protocol: directory.TCP, Target: 80, Published: 8080},
				{Protocol: directory.UDP, Target: 53, HostMode: true},
			},
		}},
	}
}

// addTask registers the task of a record, without joining its networks.
func addTask(r *Runner, rec *record) *Task {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := rec.task(r, cmp.Or(r.membership, new(overlay.Membership)))
	r.addLocked(t)
	return t
}

// finish gives a task of addTask its exit code.
func finish(t *Task, code int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.proc.exit = sandbox.ExitStatus{Code: code, FinishedAt: time.Now()}
	t.transitionLocked(eventEnd)
}
