package workload

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/config"
)

func published(target uint16, p directory.Protocol) model.TaskPort {
	return model.TaskPort{Protocol: p, Target: target, Published: 30000 + target}
}

// TestTargetPorts checks the ports of a task without TUN. PORT comes first.
func TestTargetPorts(t *testing.T) {
	for _, tc := range []struct {
		name string
		task model.Task
		want string // protocol and target of each, or a part of the error
	}{
		{"none", model.Task{Command: "nginx"}, ""},
		{"published, in order", model.Task{Ports: []model.TaskPort{published(443, directory.TCP), published(80, directory.TCP), published(443, directory.TCP)}}, "tcp443 tcp80"},
		{"its own PORT goes first", model.Task{Env: []string{"A=b", "PORT=8000"}, Ports: []model.TaskPort{published(80, directory.UDP), published(8000, directory.TCP)}}, "tcp8000 udp80"},
		{"built in", model.Task{Command: model.ImageWhoami}, "tcp80 tcp7 udp7"},
		{"no port", model.Task{Env: []string{"PORT=http"}}, "want 1 to 65535"},
		{"zero", model.Task{Env: []string{"PORT=0"}}, "want 1 to 65535"},
		{"SCTP", model.Task{Ports: []model.TaskPort{published(80, directory.SCTP)}}, "sctp"},
	} {
		ports, err := targetPorts(&tc.task)
		got := make([]string, 0, len(ports))
		for _, p := range ports {
			got = append(got, p.Protocol.String()+fmt.Sprint(p.Target))
		}
		if s := strings.Join(got, " "); err == nil && s != tc.want || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %s, %v; want %s", tc.name, s, err, tc.want)
		}
	}
}

func TestEnvWithoutTUN(t *testing.T) {
	ports := []localPort{{directory.TCP, 80, 20001}, {directory.TCP, 7, 20002}, {directory.UDP, 7, 20002}}
	proxy := []string{"HTTP_PROXY=http://p", "NO_PROXY=localhost"}
	got := envWithoutTUN([]string{"A=b", "PORT=80", "NO_PROXY=x"}, true, ports, proxy)
	want := []string{"A=b", "NO_PROXY=x", "PORT=20001", "PORT_80=20001", "PORT_7=20002", "ECHO_PORT=20002", "HTTP_PROXY=http://p"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
	if got := envWithoutTUN([]string{"PORT=1"}, false, nil, nil); len(got) != 0 {
		t.Errorf("a task without ports has %q", got)
	}
}

// TestAssignPorts checks that each task gets its own free ports, the same number for
// TCP and UDP.
func TestAssignPorts(t *testing.T) {
	c := newClaims()
	targets := []directory.Port{{Protocol: directory.TCP, Target: 53}, {Protocol: directory.UDP, Target: 53}, {Protocol: directory.TCP, Target: 80}}
	seen := map[uint16]bool{}
	for i := range 20 {
		l, err := c.takeLocalPorts(targets)
		if err != nil {
			t.Fatal(err)
		}
		if len(l) != 3 || l[0].Local != l[1].Local || l[2].Local == l[0].Local || seen[l[0].Local] || seen[l[2].Local] {
			t.Fatalf("task %d has %v", i, l)
		}
		seen[l[0].Local], seen[l[2].Local] = true, true
		if to, ok := l.target(directory.UDP, 53); !ok || to.Port() != l[0].Local || !to.Addr().IsLoopback() {
			t.Errorf("UDP port 53 leads to %v, %t", to, ok)
		}
		if _, ok := l.target(directory.UDP, 80); ok {
			t.Error("a port of TCP is open to UDP")
		}
	}
}

func TestCheckWithoutTUN(t *testing.T) {
	ingress, internal := model.TaskNetwork{Network: model.Network{Ingress: true}}, model.TaskNetwork{Network: model.Network{Internal: true}}
	for _, tc := range []struct {
		task model.Task
		ok   bool
	}{
		{model.Task{}, true},
		{model.Task{Mounts: []model.TaskMount{{Source: "/srv", Target: "/srv"}}}, true},
		{model.Task{Mounts: []model.TaskMount{{Source: "/srv", Target: "/srv", ReadOnly: true}}}, false},
		{model.Task{Mounts: []model.TaskMount{{Source: "/srv", Target: "/mnt"}}}, false},
		{model.Task{Files: []model.TaskFile{{Target: "/run/secrets/x"}}}, false},
		{model.Task{Hosts: []string{"10.0.0.1 x"}}, false},
		{model.Task{DNS: []string{"10.0.0.1"}}, false},
		{model.Task{Sysctls: map[string]string{"net.ipv4.ip_forward": "0"}}, false},
		{model.Task{Networks: []model.TaskNetwork{ingress}}, true},
		{model.Task{Networks: []model.TaskNetwork{internal, {}}}, true},
		{model.Task{Networks: []model.TaskNetwork{internal}}, false},
		{model.Task{Networks: []model.TaskNetwork{ingress, internal}}, false},
		{model.Task{Networks: []model.TaskNetwork{internal}, Command: model.ImageSidecar}, true},
	} {
		err := checkWithoutTUN(&tc.task, "why")
		if (err == nil) != tc.ok || err != nil && (!strings.Contains(err.Error(), "(why)") || !strings.Contains(err.Error(), config.LabelTUN)) {
			t.Errorf("%+v: %v", tc.task, err)
		}
	}
}

func TestSidecarPorts(t *testing.T) {
	web := model.Task{ServiceName: "app", Ports: []model.TaskPort{published(80, directory.TCP), published(443, directory.TCP)}}
	for _, tc := range []struct {
		task  model.Task
		named uint16
		want  []localPort
	}{
		{web, 0, []localPort{{directory.TCP, 80, 80}, {directory.TCP, 443, 443}}},
		{web, 3000, []localPort{{directory.TCP, 80, 3000}, {directory.TCP, 443, 443}}},
		{model.Task{ServiceName: "app"}, 3000, []localPort{{directory.TCP, 3000, 3000}}},
		{model.Task{ServiceName: "app"}, 0, nil},
	} {
		got, err := sidecarPorts(&tc.task, tc.named)
		if !slices.Equal(got, tc.want) || err != nil {
			t.Errorf("%d: %v, %v; want %v", tc.named, got, err, tc.want)
		}
	}
}
