package e2e

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSidecarFigures measures large deployments. It needs an idle machine. OVND_SIDECAR=FILE names the pods' program.
// OVND_CGROUP=DIR names a cgroup with a limit of CPU for the restarted manager, whose cgroup.procs all users may write.
func TestSidecarFigures(t *testing.T) {
	tier.Soak(t)
	start := func(t *testing.T, managers, pods int, network ...string) *deployment {
		d := newDeployment(t, ovndPath, managers, network...)
		if d.program = os.Getenv("OVND_SIDECAR"); d.program == "" {
			d.program = smallProgram(t)
		}
		t.Logf("%d new pods serve after %v", pods, timed(func() { d.startPods(pods); d.waitServing() }))
		return d
	}
	const large = "--subnet=10.50.0.0/20"
	for _, pods := range []int{40, 200} {
		t.Run(fmt.Sprint("restart/", pods), func(t *testing.T) { start(t, 1, pods, large).measureRestart() })
		t.Run(fmt.Sprint("services/", pods), func(t *testing.T) { start(t, 1, pods, large).measureChanges() })
	}
	t.Run("successors", func(t *testing.T) { start(t, 1, 50).measureSuccessors() })
	t.Run("core", func(t *testing.T) { start(t, 1, 200, large).measureCore() })
	t.Run("rollout/plain", func(t *testing.T) { start(t, 3, 200, large).measureRollout() })
	t.Run("rollout/encrypted", func(t *testing.T) { start(t, 3, 200, large, "--opt=encrypted").measureRollout() })
}

func (d *deployment) measureRestart() {
	m, cut := d.managers[0], d.pool()
	m.down()
	eventually.True(d.t, "the instances are gone", func() bool {
		return !slices.ContainsFunc(d.worker.status().Services, func(s types.ServiceState) bool { return s.Name == "web" && len(s.Backends) > 0 })
	})
	m.start("up", "--foreground")
	if dir := os.Getenv("OVND_CGROUP"); dir != "" {
		if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), fmt.Append(nil, m.process.Pid()), 0o600); err != nil {
			d.t.Fatal(err)
		}
	}
	d.t.Logf("all are backends %v after the restart, for which the manager has used %v", timed(d.waitBackends), m.cpu())
	d.t.Logf("a request to each pod and from each, one after another, takes %v more", timed(d.waitServing))
	if _, outgoing := cut(); outgoing > 0 {
		d.t.Errorf("%d connections to the database are cut", outgoing)
	}
}

// costOf returns the bytes to each pod and the manager's CPU time for a change, beyond those of a quiet period.
func (d *deployment) costOf(change func()) (bytes int64, cpu time.Duration) {
	const period = 30 * time.Second // all timers of the link and the manager fit into it
	for _, sign := range []int64{-1, 1} {
		before, used, end := d.host.Stats("ens3").RxBytes, d.managers[0].cpu(), time.After(period)
		if sign > 0 {
			change()
		}
		<-end
		bytes += sign * int64(d.host.Stats("ens3").RxBytes-before)
		cpu += time.Duration(sign) * (d.managers[0].cpu() - used)
	}
	return bytes / int64(len(d.pods)), cpu
}

func (d *deployment) measureChanges() {
	const changes = 10
	services := 2
	create := func() {
		services++
		d.managers[0].must("service", "create", "-d", "--name", fmt.Sprint("service", services), "--network", "net", "--replicas", "0", "ovnd/whoami")
	}
	for _, size := range []int{100, 1000} {
		for services < size {
			create()
		}
		time.Sleep(5 * time.Second)
		bytes, cpu := d.costOf(func() {
			for range changes {
				create()
				time.Sleep(2 * time.Second) // so that each is sent by itself
			}
		})
		d.t.Logf("a new service among %d costs %d bytes to each pod, and the manager %v", size, bytes/changes, cpu/changes)
	}
	bytes, cpu := d.costOf(func() { d.pods[0].down(); d.startPods(1) })
	d.t.Logf("replacing a pod costs %d bytes in all, and the manager %v", bytes*int64(len(d.pods)), cpu)
}

func (d *deployment) measureSuccessors() {
	count := len(d.pods)
	for _, pod := range d.pods {
		pod.kill()
	}
	clear(d.pods)
	d.t.Logf("the successors of killed pods serve after %v", timed(func() { d.startPods(count); d.waitServing() }))
}

// measureCore relates the manager's CPU time to the work of 16 clients.
func (d *deployment) measureCore() {
	const period, chunk = 5 * time.Second, 128 << 10
	m := d.managers[0]
	perCore := func(work func(net.Conn) error) float64 {
		var done atomic.Int64
		var all sync.WaitGroup
		used, end := m.cpu(), time.Now().Add(period)
		for range 16 {
			all.Go(func() {
				c, _, err := dialEchoAt(d.worker.host, 8080)
				for ; err == nil && time.Now().Before(end); done.Add(1) {
					err = work(c)
				}
				if err != nil {
					d.t.Error(err)
					return
				}
				c.Close()
			})
		}
		all.Wait()
		return float64(done.Load()) / (m.cpu() - used).Seconds()
	}
	time.Sleep(period)
	used := m.cpu()
	time.Sleep(4 * period)
	d.t.Logf("idle: %.3f core and %d MB", (m.cpu()-used).Seconds()/(4*period).Seconds(), m.residentMB())
	d.t.Logf("for each core: %.0f requests a second", perCore(func(c net.Conn) error { _, err := echoByte(c); return err }))
	d.t.Logf("for each core: %.0f connections a second", perCore(func(net.Conn) error { _, err := requestAt(d.worker.host, 8080); return err }))
	d.t.Logf("for each core: %.1f Gbit/s", 2*8*chunk/1e9*perCore(func(c net.Conn) error {
		b := make([]byte, chunk)
		_, _ = c.Write(b) // reading fails too
		_, err := io.ReadFull(c, b)
		return err
	}))
}

func (d *deployment) measureRollout() {
	cut, stop := d.pool(), d.keepAsking()
	d.t.Logf("at first: %v", d.spread())
	d.t.Logf("the rotation takes %v", timed(func() { d.rotate("first", "second") }))
	d.t.Logf("the rolling restart takes %v, and leaves %v", timed(d.restartManagers), d.spread())
	time.Sleep(time.Minute)
	d.t.Logf("a minute later: %v", d.spread())
	stop()
	d.wantNoneCut(cut)
}
