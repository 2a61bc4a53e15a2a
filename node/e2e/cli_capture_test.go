package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func checkPage(t *testing.T, n *node) { n.waitUI(`"name":"web.1"`, `"manager":true`) }

// waitUI waits until the state of the page of `ovnd ui` has some texts.
func (n *node) waitUI(texts ...string) {
	t := n.t
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := n.command(ctx, "ui", "--no-browser")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := n.host.Do(cmd.Start); err != nil {
		t.Fatal(err)
	}
	defer func() { cancel(); _ = cmd.Wait() }() // the test has ended it
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	base, key, _ := strings.Cut(strings.TrimSpace(url), "#")
	eventually.NoError(n.t, "the page has its state", func() error {
		r := n.program(nil, "curl", "-sS", "-H", "Authorization: Bearer "+key, base+"state")
		for _, text := range texts {
			if !strings.Contains(r.stdout, text) {
				return fmt.Errorf("no %s in %+v", text, r)
			}
		}
		return nil
	})
}

// TestCapture captures the packets between a task of a service and its client, and
// reads them with tcpdump.
func TestCapture(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.must("network", "create", "--attachable", "--opt", "encrypted", "my_net")
	whoami(n, "web", 1, "--network", "my_net")
	client := n.startAgent("--network", "my_net", "--name", "client")
	client.waitFetch("http://web/", 1)
	run := subtests(t, n)
	run("packets", func(t *testing.T) {
		file := n.captureFour("web.1", func() { client.waitFetch("http://web/", 1) })
		out := n.program(nil, "tcpdump", "-n", "-r", file)
		if lines := strings.Count(out.stdout, "\n"); out.code != 0 || lines != 4 || !strings.Contains(out.stdout, ".80") {
			t.Errorf("tcpdump reads %d packets: %s%s", lines, out.stdout, out.stderr)
		}
	})
	n.runSubtests(subtest{"page", checkPage}, subtest{"errors", testCaptureErrors}, subtest{"unused network", testCaptureWaits})
}

// captureFour captures four packets of port 80 at a task or on a network, and repeats request
// until it has them. It returns the capture's file.
func (n *node) captureFour(target string, request func()) (file string) {
	n.t.Helper()
	file = filepath.Join(n.stateDir, "four.pcapng")
	capture := n.attend(n.command(n.t.Context(), "capture", "--write", file, "--count", "4", target, "tcp", "port", "80"))
	eventually.NoError(n.t, "the capture ends", func() error {
		request()
		if !capture.ended() {
			return errors.New("it runs")
		}
		return nil
	})
	if err := capture.process.Wait(); err != nil || !strings.HasPrefix(capture.out.String(), "4 packets captured, 0 missed") {
		n.t.Errorf("capture: %v: %s", err, capture.out.String())
	}
	return file
}

func testCaptureErrors(t *testing.T, n *node) {
	if r := n.run("capture", "nobody.1"); r.code == 0 || !strings.Contains(r.stderr, "is called nobody.1") {
		t.Errorf("a capture of nobody.1: %+v", r)
	}
	if r := n.run("capture", "my_net", "vlan", "3"); r.code == 0 || !strings.Contains(r.stderr, `unknown keyword "vlan"`) {
		t.Errorf("a capture with an unknown filter: %+v", r)
	}
}

func testCaptureWaits(t *testing.T, n *node) {
	n.must("network", "create", "unused")
	file := filepath.Join(n.stateDir, "unused.pcapng")
	early := n.attend(n.command(t.Context(), "capture", "-w", file, "unused"))
	eventually.NoError(n.t, "the capture has begun", func() error {
		_, err := os.Stat(file)
		return err
	})
	n.must("network", "inspect", "unused")
	if early.ended() {
		t.Errorf("a capture on a network without tasks does not wait for them: %s", early.out.String())
	}
}
