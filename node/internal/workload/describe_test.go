package workload

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/health"
)

// TestDescribe checks how Docker's API describes a task in each of its states.
func TestDescribe(t *testing.T) {
	r, rec := joinedRunner(t), serviceRecord()
	m, _ := r.Membership()
	rec.Task.HostPorts = []portRecord{{Protocol: directory.UDP, Target: 53, Published: 32768}}
	rec.Task.Task.Init = true
	addTask(r, rec)
	got := r.Backend().Containers()[0]
	if got.State.Status != container.StateCreated || got.Hostname != "box" || got.StopSignal != "SIGQUIT" || got.Health.Retries != 2 || got.LogPath == "" {
		t.Errorf("%+v", got)
	}
	if want := []string{"nginx", "-g", "daemon off;"}; !slices.Equal(got.Args, want) {
		t.Errorf("command %q, want %q", got.Args, want)
	}
	if !slices.Contains(got.Env, "A=b") || len(got.Mounts) != 1 || got.Mounts[0].RW {
		t.Errorf("environment %q, mounts %+v", got.Env, got.Mounts)
	}
	if init := got.Host.Init; init == nil || !*init {
		t.Error("Init is missing")
	}
	wantPorts := []model.ContainerPort{
		{Protocol: "tcp", Target: 80},
		{Protocol: "udp", Target: 53, Published: 32768, HostIP: m.PublishAddr()},
	}
	if !slices.Equal(got.Ports, wantPorts) {
		t.Errorf("ports %+v, want %+v", got.Ports, wantPorts)
	}
	wantNetworks := []model.ContainerNetwork{{
		Name: "my_net", NetworkID: "net1", EndpointID: "ep-eth0", Addr: netip.MustParsePrefix("10.10.0.5/24"),
		MAC: encap.EndpointMAC(netip.MustParseAddr("10.10.0.5")), Aliases: []string{"www"},
		DNSNames: []string{"my-test.1.js3kw89zbb09plu86jn1xnsy6", "www", "abababababab", "box"}, Static: true,
	}}
	if !reflect.DeepEqual(got.Networks, wantNetworks) {
		t.Errorf("networks %+v, want %+v", got.Networks, wantNetworks)
	}

	rec.Task.Ready, rec.Task.Started = true, rec.Created.Add(time.Second)
	addTask(r, rec).health.last.Store(&health.State{Status: health.Unhealthy, FailingStreak: 3, Log: []health.Result{{ExitCode: 1, Output: "no"}}})
	got = r.Backend().Containers()[0]
	if h := got.State.Health; got.State.Status != container.StateRunning || h.Status != container.Unhealthy || h.Log[0].Output != "no" {
		t.Errorf("restored task: %+v", got.State)
	}
	rec.Task.Exit = &sandbox.ExitStatus{Code: 137, Signal: 9, FinishedAt: rec.Created.Add(time.Minute)}
	addTask(r, rec)
	got = r.Backend().Containers()[0]
	if got.State.Status != container.StateExited || got.State.Code != 137 || got.State.FinishedAt.IsZero() || got.State.PID != 0 {
		t.Errorf("ended task: %+v", got.State)
	}
}

func TestDescribeWithoutInit(t *testing.T) {
	r, rec := joinedRunner(t), serviceRecord()
	rec.Task.Task.NoInit = true
	addTask(r, rec)
	if init := r.Backend().Containers()[0].Host.Init; init == nil || *init {
		t.Errorf("Init is %v, want false", init)
	}
}

// TestDescribeImageTask: a task from an image shows the image's command and environment.
func TestDescribeImageTask(t *testing.T) {
	r := joinedRunner(t)
	img := &image.Image{ID: "sha256:1", Config: &v1.ConfigFile{Config: v1.Config{Entrypoint: []string{"/entry.sh"}, Env: []string{"A=a", "C=d"}}}}
	r.cfg.Images.Use(addTask(r, serviceRecord()).ID(), img)
	got := r.Backend().Containers()[0]
	if command := strings.Join(got.Args, " "); got.ImageID != img.ID || command != "/entry.sh -g daemon off;" {
		t.Errorf("image %s, command %q", got.ImageID, command)
	}
	if env := strings.Join(got.Env, " "); env != "C=d A=b" {
		t.Errorf("environment %q", env)
	}
}
