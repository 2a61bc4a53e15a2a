package e2e

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestVolumeFigures measures moves between two workers, and backups. OVND_VOLUME_ROUNDS is the number of rounds.
func TestVolumeFigures(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeTolerantNodes(t, hosts, addrs)
	f := &volumeFigures{m: nodes[0], from: nodes[1], to: nodes[2], rounds: numberOf(t, "OVND_VOLUME_ROUNDS", "3")}
	serveSSH(t, f.to, f.from)
	f.m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	run := subtests(t, nodes[:]...)
	run("postgres", f.postgres)
	run("large", func(t *testing.T) { f.files(t, "large", 4, 256<<20) })
	run("small", func(t *testing.T) { f.files(t, "small", 100_000, 4<<10) })
}

type volumeFigures struct {
	m, from, to *node
	rounds      int
}

// holder returns the worker that has a volume, and the other one.
func (f *volumeFigures) holder(volume string) (has, lacks *node) {
	if nodesWithVolume(volume, f.from) == "" {
		return f.to, f.from
	}
	return f.from, f.to
}

func (f *volumeFigures) data(volume string) string {
	has, _ := f.holder(volume)
	return filepath.Join(has.stateDir, "volumes", volume, "_data")
}

// move moves a volume to the other worker.
func (f *volumeFigures) move(volume string) {
	_, to := f.holder(volume)
	f.m.must("volume", "move", volume, to.name)
}

// postgres measures the longest time without a commit. A client on the manager inserts 50 rows a second through the
// published port, and pgbench updates as many random rows of a 1 GB table.
func (f *volumeFigures) postgres(t *testing.T) {
	bin := postgresDir(t)
	f.m.must("image", "load", "-i", savePostgres(t, bin))
	f.m.serve("db", "--constraint", "node.role==worker", "-p", "5432:5432", "--mount", "src=db,dst=/data", "postgres:debian")
	defer f.m.must("service", "rm", "db")
	client := func(script string) *exec.Cmd {
		cmd := exec.Command("sh", "-c", script)
		cmd.Env, cmd.WaitDelay = []string{"PATH=" + bin + ":/usr/bin:/bin", "PGUSER=postgres", "PGHOST=" + f.m.addr}, time.Second
		return cmd
	}
	query := func(sql string) string {
		return strings.TrimSpace(f.m.resultOf(client(fmt.Sprintf("psql -XqAt -c %q", sql))).stdout)
	}
	eventually.True(t, "the server answers", func() bool { return query("select 1") == "1" })
	query("alter system set max_wal_size = '256MB'") // or the log of the initialization doubles the volume
	query("select pg_reload_conf()")
	if r := f.m.resultOf(client("pgbench -q -i -s 68 && psql -c 'create table commits (at timestamptz)' -c checkpoint")); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	t.Logf("the database has %s, and its volume %d MB", query("select pg_size_pretty(pg_database_size('postgres'))"), diskUsage(t, f.data("db"))>>20)
	for _, load := range []string{`printf '%s\n' 'insert into commits values (now()) \watch 0.02' | psql -Xq`, "pgbench -n -N -R 50 -T 1000"} {
		defer f.m.attend(client("while :; do " + load + " >/dev/null 2>&1; sleep 0.1; done")).process.Kill()
	}
	interruption := func(do func()) float64 {
		awaitCommit := func() (at string) {
			eventually.True(t, "a new commit", func() bool {
				at = query("select max(at) from commits where at > now() - interval '0.1 s'")
				return at != ""
			})
			return at
		}
		since := awaitCommit()
		took := timed(do)
		awaitCommit()
		gap, err := strconv.ParseFloat(query("select extract(epoch from max(gap)) from (select at - lag(at) over (order by at) gap from commits where at >= '"+since+"') gaps"), 64)
		if t.Logf("%.2f s of %.1f s", gap, took.Seconds()); err != nil || gap > 3 {
			t.Errorf("the goal is at most 3 s: %v", err)
		}
		return gap
	}
	printMedians(t, "s without a commit", f.rounds,
		subject{"move", func() float64 { return interruption(func() { f.move("db") }) }},
		subject{"backup", func() float64 {
			return interruption(func() { f.m.must("swarm", "backup", "--volume", "db", filepath.Join(f.m.home(), "swarm.tar.gz")) })
		}})
}

// files compares whole moves of a service's volume with tar and ssh. It measures the memory of a move before and after
// it lets the volume grow fourfold.
func (f *volumeFigures) files(t *testing.T, volume string, count, size int) {
	f.m.serve(volume, "--constraint", "node.role==worker", "--mount", "src="+volume+",dst=/data", "--no-healthcheck", "team/app:1")
	defer f.m.must("service", "rm", volume)
	for _, n := range [][2]int{{0, count / 4}, {count / 4, count}} {
		fillWithFiles(t, f.data(volume), n[0], n[1], size)
		t.Logf("%d files of %d KiB: a node and its children have at most %d MiB", n[1], size>>10, f.peakMemory(func() { f.move(volume) })>>20)
	}
	target := filepath.Join(f.to.home(), "untarred")
	tar := func(then string) func() float64 {
		return func() float64 {
			defer os.RemoveAll(target)
			script := fmt.Sprintf("tar -C %s -c . | %s/bin/ssh -p 2222 me@%s 'mkdir %s && tar -C %[4]s -x %s'", f.data(volume), f.from.home(), f.to.addr, target, then)
			return f.afterSync(func() { f.from.mustShell(script) })
		}
	}
	printMedians(t, "s", f.rounds, subject{"move", func() float64 { return f.afterSync(func() { f.move(volume) }) }},
		subject{"tar", tar("")}, subject{"tar, sync", tar("&& sync -f " + target)})
}

// afterSync returns the seconds of do, which begins with an idle disk.
func (f *volumeFigures) afterSync(do func()) float64 {
	eventually.True(f.m.t, "the last original is deleted", func() bool {
		first, _ := filepath.Glob(f.from.stateDir + "/volumes/.*/_data") // the patterns are valid
		second, _ := filepath.Glob(f.to.stateDir + "/volumes/.*/_data")
		return len(first)+len(second) == 0
	})
	syscall.Sync()
	return timed(do).Seconds()
}

// fillWithFiles writes files with random data, a thousand in each directory.
func fillWithFiles(t *testing.T, dir string, first, end, size int) {
	content := make([]byte, size)
	for i := first; i < end; i++ {
		rand.Read(content)
		sub := filepath.Join(dir, strconv.Itoa(i/1000))
		if err := cmp.Or(os.MkdirAll(sub, 0o755), os.WriteFile(filepath.Join(sub, strconv.Itoa(i)), content, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
}

// peakMemory returns the most anonymous memory that a worker and its copying children have during do, in bytes.
func (f *volumeFigures) peakMemory(do func()) uint64 {
	done, peak := make(chan struct{}), make(chan uint64)
	go func() {
		for most := uint64(0); ; {
			select {
			case <-time.After(50 * time.Millisecond):
				most = max(most, copyingMemory(f.from.process.Pid()), copyingMemory(f.to.process.Pid()))
			case <-done:
				peak <- most
				return
			}
		}
	}()
	do()
	close(done)
	return <-peak
}

func copyingMemory(node int) (total uint64) {
	for _, pid := range append(proctree.Children(node), node) {
		if p, err := procfs.NewProc(pid); err == nil && (pid == node || slices.Contains(proctree.Args(pid), "ovnd-files")) {
			status, _ := p.NewStatus() // it may have ended
			total += status.RssAnon
		}
	}
	return total
}
