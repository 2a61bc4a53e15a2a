package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestThousandGuests measures a manager with 1,000 idle guests, each with an address, and after they have left.
func TestThousandGuests(t *testing.T) {
	tier.Soak(t) // it needs an idle machine
	const count = 1000
	program := filepath.Join(t.TempDir(), "crowd")
	gocmd.Run(t, nil, "build", "-o", program, "./testdata/crowd")
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "--subnet", "10.50.0.0/20", "net")
	m.serve("web", "--network", "net", "ovnd/whoami")
	crowd := m.command(context.Background(), m.must("invite", "create", "-q", "--network", "net", "ci"), fmt.Sprint(count))
	crowd.Path, crowd.Stderr = program, os.Stderr
	stay, _ := crowd.StdinPipe()
	out, _ := crowd.StdoutPipe()
	files := func() int { list, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.process.Pid())); return len(list) }
	memory, ports, open, began := m.residentMB(), len(m.status().Ports), files(), time.Now()
	process := m.host.Start(crowd)
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("the guests say %q: %v", line, err)
	}
	joining := time.Since(began)
	time.Sleep(5 * time.Second)
	cpu := m.cpu()
	time.Sleep(25 * time.Second) // one keep-alive of each
	more := m.residentMB() - memory
	t.Logf("%d guests: joined in %s; idle they take %d MB more (%d at most) and %s of CPU a second",
		count, joining.Round(time.Second), more, m.memoryMB("VmHWM")-memory, ((m.cpu() - cpu) / 25).Round(100*time.Microsecond))
	if connected := strings.Count(m.must("guest", "ls", "--format", "{{.State}}"), types.GuestConnected); connected != count || more > 200 {
		t.Errorf("%d guests are connected, in %d MB", connected, more)
	}

	stay.Close()
	if err := process.Wait(); err != nil {
		t.Fatal(err)
	}
	eventually.Within(2*time.Minute).NoError(m.t, "only records remain", func() error {
		guests, err := askNode(m, (*client.Client).Guests)
		for _, g := range guests {
			if g.EndReason != "the guest has left" || len(g.Addresses) > 0 {
				return fmt.Errorf("%+v", g)
			}
		}
		s := m.status()
		if len(guests) != count || len(s.Ports) != ports || files() > open+10 {
			return fmt.Errorf("%d records, %d ports and %d open files, %d and %d before: %v", len(guests), len(s.Ports), files(), ports, open, err)
		}
		return nil
	})
}
