//go:build linux

package main

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestFailingDisk: the disk of a manager and a worker stalls, and later fails. Both say so, and go on forwarding by
// published ports, names and VIPs. systemd's watchdog gets its messages all the time, and no task is replaced.
func TestFailingDisk(t *testing.T) {
	tier.CI(t)
	onDiskMachine(t, "ext4", func(m *diskMachine) {
		notify := m.startBySystemd("manager", "up --foreground --log-level debug --hostname manager --advertise-addr 127.0.0.2")
		m.must("worker", "up --log-level debug --hostname worker --advertise-addr 127.0.0.3 --join", m.must("manager", "swarm join-token -q worker"), "127.0.0.2")
		m.must("manager", "network create --attachable --opt encrypted net")
		m.must("manager", "service create -q --update-monitor 10ms --name web --network net -p 8080:80 --constraint node.role==worker ovnd/whoami")
		client := m.command("manager", "run --network net -- sh -c", "while read x; do busybox wget -qO /dev/null http://web/; echo $?; done")
		client.Stderr = os.Stderr
		ask, _ := client.StdinPipe()
		answers, _ := client.StdoutPipe()
		noError(t, client.Start())
		forwards := func() error {
			code := -1
			fmt.Fprintln(ask)
			_ = answers.(*os.File).SetReadDeadline(time.Now().Add(20 * time.Second))
			if _, err := fmt.Fscanln(answers, &code); code != 0 {
				return fmt.Errorf("the request by VIP ends with %d: %v", code, err)
			}
			return exec.Command("timeout", "20", "busybox", "wget", "-qO", "/dev/null", "http://127.0.0.2:8080/").Run()
		}
		wantWarning := func(text string) {
			t.Logf("waiting for the warning %q", text)
			for _, node := range []string{"manager", "worker"} {
				eventually.True(t, node+" says "+text, func() bool {
					noError(t, forwards())
					out, _ := m.try(node, "status -f {{.Warnings}}")
					return strings.Contains(out, text)
				})
			}
		}
		eventually.NoError(t, "the service answers", forwards)

		m.control(fsFreeze)
		thaw := sync.OnceFunc(func() { m.control(fsThaw) })
		defer thaw()
		noError(t, m.command("manager", "network create -d bridge late").Start())
		noError(t, m.command("manager", "service scale -d web=2").Start())
		wantWarning("has stalled")
		before := notify.Load()
		eventually.True(t, "the watchdog gets messages", func() bool { return notify.Load() > before+1 })
		thaw()
		wantWarning("[]")
		m.must("manager", "service create -q --update-monitor 10ms --name after --network net --mode global ovnd/whoami")
		if out := m.must("manager", "service ps web"); strings.Contains(out, "Shutdown") {
			t.Errorf("the stall has replaced a task:\n%s", out)
		}

		m.control(fsShutdown)
		wantWarning("has failed")
	})
}

// startBySystemd starts a node as its unit does, and returns the number of its messages for the watchdog.
func (m *diskMachine) startBySystemd(node, line string) *atomic.Int32 {
	socket, err := net.ListenPacket("unixgram", "@notify")
	noError(m.t, err)
	cmd, count := m.command(node, line), new(atomic.Int32)
	cmd.Env = append(cmd.Env, "NOTIFY_SOCKET=@notify", "WATCHDOG_USEC=1500000")
	cmd.Stderr, err = os.Create(filepath.Join(m.home, "journal"))
	noError(m.t, cmp.Or(err, cmd.Start()))
	go func() {
		for message := make([]byte, 4096); ; {
			if n, _, _ := socket.ReadFrom(message); bytes.HasPrefix(message[:n], []byte("WATCHDOG=1")) {
				count.Add(1)
			}
		}
	}()
	eventually.True(m.t, "the node is ready", func() bool { return count.Load() > 0 })
	return count
}

// TestIdleNodeWritesNothing counts the requests to the block device, while systemd asks for the node's status.
func TestIdleNodeWritesNothing(t *testing.T) {
	tier.CI(t)
	onDiskMachine(t, "ext4", func(m *diskMachine) {
		m.system("mount", "-o", "remount,commit=1,noinit_itable", m.home)
		notify := m.startBySystemd("manager", "up --foreground --advertise-addr 127.0.0.2")
		var st unix.Stat_t
		noError(t, unix.Stat(m.home, &st))
		writes := func() string {
			stat, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
			noError(t, err)
			return strings.Fields(string(stat))[4]
		}
		eventually.True(t, "ten rounds of the watchdog pass without a write", func() bool {
			m.system("sync", "-f", m.home)
			before, rounds := writes(), notify.Load()
			eventually.True(t, "the watchdog gets messages", func() bool { return notify.Load() > rounds+10 })
			return writes() == before
		})
	})
}

// TestStartWithoutRoom: a manager starts again and again without free blocks or inodes, and removes an image.
func TestStartWithoutRoom(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	for lack, fill := range map[string]string{
		"full":          "for size in 64M 4M 256k 16k 4k; do while fallocate -l $size $(mktemp -p .); do :; done; done",
		"out of inodes": "seq -f $$-%g 40000 | xargs touch",
	} {
		t.Run(strings.ReplaceAll(lack, " ", "_"), func(t *testing.T) {
			onDiskMachine(t, "ext4", func(m *diskMachine) {
				m.must("node", "up --advertise-addr 127.0.0.2")
				m.must("node", "image load -i", m.file("base.tar", newTestImages(t).base))
				for range 3 {
					m.must("node", "down")
					filler := exec.Command("sh", "-c", fill)
					filler.Dir, filler.SysProcAttr = m.home, m.command("", "").SysProcAttr
					_ = filler.Run() // until it fails
					m.must("node", "up")
					eventually.NoError(t, "the manager works", func() error { _, err := m.try("node", "node ls"); return err })
					if out := m.must("node", "status -f {{.Warnings}}"); !strings.Contains(out, "is "+lack) {
						t.Errorf("the warnings are %s", out)
					}
				}
				m.must("node", "image rm base:1")
			})
		})
	}
}

// TestStalledWorker: a task reaches a worker whose disk has just stalled, and blocks its agent. The managers still learn
// of the stall, so that task says why it waits, and later ones run elsewhere.
func TestStalledWorker(t *testing.T) {
	tier.CI(t)
	onDiskMachine(t, "ext4", func(m *diskMachine) {
		const manager, create = "../other-disk/manager", "service create -d --network net --name"
		m.system("install", "-d", "-o", fmt.Sprint(diskUser), filepath.Join(m.home, filepath.Dir(manager)))
		m.must(manager, "up --hostname manager --advertise-addr 127.0.0.2")
		m.must("worker", "up --hostname worker --advertise-addr 127.0.0.3 --join", m.must(manager, "swarm join-token -q worker"), "127.0.0.2")
		m.must(manager, "network create net")
		shows := func(text, line string) {
			eventually.NoError(t, line+" shows "+text, func() error {
				if out, err := m.try(manager, line); !strings.Contains(out, text) {
					return fmt.Errorf("it shows %q: %v", out, err)
				}
				return nil
			})
		}

		m.control(fsFreeze)
		thaw := sync.OnceFunc(func() { m.control(fsThaw) })
		defer thaw()
		m.must(manager, create+" first --constraint node.role==worker ovnd/whoami")
		shows("has stalled", "service ps --no-trunc first")
		m.must(manager, create+" later --replicas 4 ovnd/whoami")
		shows("4/4", "service ls -f name=later")
		thaw()
		shows("1/1", "service ls -f name=first")
		m.must(manager, create+" after --constraint node.role==worker ovnd/whoami")
		shows("1/1", "service ls -f name=after")
	})
}
