//go:build linux

package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

func TestEvents(t *testing.T) {
	time.Local = time.UTC // as in the reference
	n := newFakeNode(t)
	n.on("GET /events", 0, `{"Type":"network","Action":"create","Actor":{"ID":"biqvry1vahzl3892w2zyenak1","Attributes":{"type":"overlay","name":"ingress"}},"scope":"local","time":1795376486,"timeNano":1795376486198984312}
{"Type":"node","Action":"update","Actor":{"ID":"tba91kwrrl8jibyyhmyzgjx3b"},"time":1795376486}
`)
	n.run(t, "events", "--until", "0s", "-f", "type=network").want(t, `2026-11-22T19:41:26.198984312Z network create biqvry1vahzl3892w2zyenak1 (name=ingress, type=overlay)
2026-11-22T19:41:26.000000000Z node update tba91kwrrl8jibyyhmyzgjx3b
`, "", 0)
	if got := n.last(t, "GET /events").query; !strings.Contains(got, "type%22%3A%7B%22network") || !strings.Contains(got, "until=") {
		t.Errorf("query %q", got)
	}
	n.run(t, "events", "--format", "{{.Type}} {{.Action}}").want(t, "network create\nnode update\n", "", 0)
	if got := n.run(t, "events", "--format", "json"); !strings.HasPrefix(got.out, `{"Type":"network","Action":"create","Actor":{"ID":"biqvry1vahzl3892w2zyenak1"`) {
		t.Errorf("%+v", got)
	}
}

func TestInfo(t *testing.T) {
	version, _, _ := buildinfo.Read()
	n := newFakeManager(t)
	got := n.run(t, "info")
	got.out = strings.Replace(got.out, " Version: "+version, " Version: VERSION", 1)
	got.want(t, testdata(t, "info.txt"), "WARNING: beware\n", 0)
	n.run(t, "info", "-f", "{{.Swarm.LocalNodeState}} {{.Name}} {{.ClientInfo.Version}}").want(t, "active localhost "+version+"\n", "", 0)
	n.run(t, "info", "-f", "{{").want(t, "", "template parsing error: template: :1: unclosed action\n", 64)
	if got := n.run(t, "info", "-f", "json"); !strings.Contains(got.out, `"LocalNodeState":"active"`) || got.code != 0 {
		t.Errorf("%+v", got)
	}
}

func TestVersion(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /version", 0, `{"Platform":{"Name":"ovnd"},"Version":"0.1.0","ApiVersion":"1.51","MinAPIVersion":"1.40","Os":"linux","Arch":"amd64",
		"Components":[{"Name":"Engine","Version":"0.1.0","Details":{"GitCommit":"1f168b1","GoVersion":"go1.26.3","BuildTime":"2026-11-22T19:41:26Z","KernelVersion":"6.18.44"}}]}`)
	got := n.run(t, "version")
	_, server, _ := strings.Cut(got.out, "\n\n")
	diff(t, "server", server, `Server: ovnd
 Node:
  Version:          0.1.0
  API version:      1.51 (minimum version 1.40)
  Go version:       go1.26.3
  Git commit:       1f168b1
  Built:            Sun Nov 22 19:41:26 2026
  OS/Arch:          linux/amd64
`)
	if !strings.HasPrefix(got.out, "Client: ovnd\n Version:           ") || !strings.Contains(got.out, " API version:       1.51 (downgraded from ") || got.code != 0 {
		t.Errorf("%+v", got)
	}
	n.run(t, "version", "-f", "{{.Server.Version}} {{.Server.KernelVersion}} {{.Client.APIVersion}}").want(t, "0.1.0 6.18.44 1.51\n", "", 0)
}

func TestStatus(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /ovnd/status", 0, testdata(t, "status.json"))
	n.run(t, "status").want(t, testdata(t, "status.txt"), "", 0)
	n.run(t, "status", "-f", "{{.Role}} {{.Ledger.Sent}} {{range .Ports}}{{.Name}}:{{.RxPackets}} {{end}}").want(t, "manager 1120 a:600 b:500 \n", "", 0)
	asJSON := n.run(t, "status", "--json")
	if !strings.Contains(asJSON.out, `"Ledger":{"Sent":1120,"Delivered":1100,"Dropped":20}`) || asJSON.code != 0 {
		t.Errorf("%+v", asJSON)
	}
	n.run(t, "status", "--format", "json").want(t, asJSON.out, "", 0)
}

// TestStatusOfSessions shows a node on an encrypted network with sessions to two peers,
// and none to a third.
func TestStatusOfSessions(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /ovnd/status", 0, testdata(t, "status_sealed.json"))
	n.run(t, "status").want(t, testdata(t, "status_sealed.txt"), "", 0)
	n.run(t, "status", "-f", "{{range .Peers}}{{range .Sessions}}{{.NodeID}} {{.Cipher}} {{end}}{{end}}{{.Sealing.Primary}}").
		want(t, "w1 aes-256-gcm w2 chacha20-poly1305 w3  12\n", "", 0)
}

func TestStatusOfAnEmptyNode(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /ovnd/status", 0, `{"Hostname":"vm","State":"inactive","Version":"0.13.0","PID":7,"Uptime":3,"StateDir":"/s","Addresses":{"API":"/s/run/ovnd.sock"}}`)
	n.run(t, "status").want(t, `Node:      vm
Swarm:     inactive
Running:   3 seconds (pid 7, version 0.13.0)
State:     /s
API:       unix:///s/run/ovnd.sock

Dropped: none
Packets: 0 sent, 0 delivered, 0 dropped
`, "", 0)
}

// A node whose process is stopped accepts connections and never answers.
func TestSilentNode(t *testing.T) {
	socket := filepath.Join(shortDir(t), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer func(was time.Duration) { cli.Silence = was }(cli.Silence)
	cli.Silence = 50 * time.Millisecond
	said, errs := io.Pipe()
	done := make(chan int, 1)
	go func() {
		done <- program(newRootCommand).execute(t.Context(), &cli.CLI{In: strings.NewReader(""), Out: &bytes.Buffer{}, Err: errs}, []string{"-H", "unix://" + socket, "service", "ls"})
	}()
	line, err := bufio.NewReader(said).ReadString('\n')
	if err != nil || !strings.Contains(line, "accepts connections but does not answer") {
		t.Errorf("%q, %v", line, err)
	}
	go func() { _, _ = io.Copy(io.Discard, said) }()
	_ = l.Close()
	if code := <-done; code != cli.ExitFailed {
		t.Errorf("exit %d", code)
	}
}

func TestUpWhenUp(t *testing.T) {
	dir := shortDir(t)
	if err := os.Mkdir(dir+"/run", 0o700); err != nil {
		t.Fatal(err)
	}
	n := newFakeNodeAt(t, dir+"/run/ovnd.sock")
	n.on("GET /ovnd/status", 0, `{"NodeID":"ah2lt4rfnp5tua63rsdks07g2","Hostname":"h","Role":"worker"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n", "", 0)
	ovndCommand(t, "--state-dir", dir, "up", "--dns", "127.0.0.1", "--host-loopback").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n",
		"Ignored: --dns --host-loopback. A node reads its options when it starts: run \"ovnd --state-dir "+dir+" down\", then this command again.\n", 0)
	ovndCommand(t, "--state-dir", dir, "up", "--join", "SWMTKN-1-w", "127.0.0.2:2377").want(t,
		"ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), a worker.\n",
		"ovnd has not joined the swarm of 127.0.0.2:2377. To join it:\n\n"+
			"    ovnd --state-dir "+dir+" swarm leave\n"+
			"    ovnd --state-dir "+dir+" swarm join --token TOKEN 127.0.0.2:2377\n", 1)
	n.on("GET /ovnd/status", 0, `{"NodeID":"ah2lt4rfnp5tua63rsdks07g2","Hostname":"h","State":"pending"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node ah2lt4rfnp5tua63rsdks07g2 (h), pending.\n", "", 0)
	n.on("GET /ovnd/status", 0, `{"Hostname":"h"}`)
	ovndCommand(t, "--state-dir", dir, "up").want(t, "ovnd is already up: node h, in no swarm.\nTo start one: ovnd --state-dir "+dir+" swarm init\n", "", 0)
	// A running node with problems is not started a second time.
	n.on("GET /ovnd/status", http.StatusInternalServerError, message("trouble"))
	ovndCommand(t, "--state-dir", dir, "up").want(t, "", "Error response from daemon: trouble\n", 1)
}

// This examines the real machine. Whatever it allows, the exit code and the JSON must
// agree.
func TestDoctor(t *testing.T) {
	dir := shortDir(t)
	var text result
	var running sync.WaitGroup
	running.Go(func() {
		text = ovndCommand(t, "--state-dir", dir, "doctor", "--advertise-addr", "127.0.0.78", "--tun", "never")
	})
	r := ovndCommand(t, "--state-dir", dir, "doctor", "--advertise-addr", "127.0.0.77", "--tun", "never", "--json")
	running.Wait()
	var report diagnose.DoctorReport
	if err := json.Unmarshal([]byte(r.out), &report); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if report.OK != (r.code == 0) || r.err != "" || len(report.Findings) < 15 {
		t.Errorf("%+v", r)
	}
	for _, f := range report.Findings {
		if f.Check == "start" && f.Level != diagnose.OK { // the check runs only if all others have passed
			t.Errorf("%+v", f)
		}
	}
	if text.code != r.code || !strings.Contains(text.out, "port 4789/udp") || !strings.Contains(text.out, "127.0.0.78") {
		t.Errorf("%+v", text)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) > 0 {
		t.Errorf("the state directory has %v, %v", entries, err)
	}
}

// A capture is binary data, which would garble a terminal.
func TestCaptureRefusesTerminal(t *testing.T) {
	control, terminal, err := pty.Open()
	noError(t, err)
	defer control.Close()
	defer terminal.Close()
	var errs strings.Builder
	program(newRootCommand).execute(t.Context(), &cli.CLI{Out: terminal, Err: &errs}, []string{"-H", newFakeNode(t).host, "capture"})
	if !strings.Contains(errs.String(), "a capture is binary data") {
		t.Errorf("%q", &errs)
	}
}
