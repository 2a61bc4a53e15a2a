package background

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/stoplimit"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// failurePause is how long a node that cannot start waits before it exits.
const failurePause = 5 * time.Second

// A systemd is the connection to the service manager for a unit of Type=notify
// (sd_notify(3)). It is nil if systemd did not start the node.
type systemd struct {
	conn     net.Conn
	watchdog time.Duration // interval of the watchdog; 0: none
}

// openSystemd connects to the service manager and removes its variables from the
// environment, so that child processes do not inherit them.
func openSystemd() *systemd {
	socket, usec, pid := tokenarg.TakeEnv("NOTIFY_SOCKET"), tokenarg.TakeEnv("WATCHDOG_USEC"), tokenarg.TakeEnv("WATCHDOG_PID")
	s := dialSystemd(socket)
	forUs := pid == "" || pid == strconv.Itoa(os.Getpid())
	if n, err := strconv.ParseInt(usec, 10, 64); s != nil && err == nil && n > 0 && forUs {
		s.watchdog = time.Duration(n) * time.Microsecond
	}
	return s
}

func dialSystemd(socket string) *systemd {
	if socket == "" {
		return nil
	}
	if name, abstract := strings.CutPrefix(socket, "@"); abstract {
		socket = "\x00" + name
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return nil // systemd reports the missing READY=1
	}
	return &systemd{conn: conn}
}

// send sends lines in one datagram. It ignores errors, since there is nothing to do
// about them.
func (s *systemd) send(lines ...string) {
	if s != nil {
		_, _ = s.conn.Write([]byte(strings.Join(lines, "\n")))
	}
}

// ready reports that the node has started. Until ctx ends it also notifies the
// watchdog, as long as the node answers on its socket.
func (s *systemd) ready(ctx context.Context, paths statedir.Paths, describe func(types.Status) string) {
	s.send("READY=1", "STATUS=ready")
	if s != nil && s.watchdog > 0 {
		go s.watch(ctx, paths, describe)
	}
	if s != nil && os.Getenv("MANAGERPID") != "" { // a user's systemd sets it (systemd.exec(5))
		go logStopLimit(ctx)
	}
}

// logStopLimit warns if the node would have too little time to stop. "systemctl --user status" shows the log.
func logStopLimit(ctx context.Context) {
	if warning, remedy := stoplimit.Check(ctx); warning != "" {
		slog.Warn("tasks may be killed at shutdown", "reason", warning, "remedy", remedy)
	}
}

// watch notifies the watchdog while the node answers. A node that waits for its disk may not answer, but it
// forwards packets, and its successor could not start. So that counts too.
func (s *systemd) watch(ctx context.Context, paths statedir.Paths, describe func(types.Status) string) {
	var disk stall.Guard
	useDisk := func() error {
		return cmp.Or(os.Chtimes(paths.StateDir, time.Now(), time.Time{}), atomicfile.Sync(paths.StateDir))
	}
	for {
		asked, cancel := context.WithTimeout(ctx, s.watchdog/3)
		if status, err := Status(asked, paths); err == nil {
			s.send("WATCHDOG=1", "STATUS="+describe(status))
		} else if errors.Is(disk.Do(stall.Patience, useDisk), stall.ErrStalled) {
			s.send("WATCHDOG=1", "STATUS=the disk of the state directory has stalled")
		}
		cancel()
		if !backoff.Sleep(ctx, s.watchdog/3) { // with the request, well within one period
			return
		}
	}
}

// PauseAfterFailure returns a function that shows systemd why the node has failed, and then pauses. systemd gives a
// unit up after five starts in ten seconds, but what the node lacks may come later in the boot: an address, a disk, or
// the time. Call it before [Run], which hides systemd.
func PauseAfterFailure() func(error) {
	socket := os.Getenv("NOTIFY_SOCKET")
	return func(err error) {
		if s := dialSystemd(socket); s != nil {
			reason, _, _ := strings.Cut(tokentext.Redact(err.Error()), "\n")
			s.send("STATUS=cannot start yet: " + reason)
			time.Sleep(failurePause)
		}
	}
}

// stopping reports that the node is about to stop.
func (s *systemd) stopping() { s.send("STOPPING=1", "STATUS=stopping") }

// extendStop adds the drain delay of the node's tasks to the unit's time for the stop. Only the node knows the delay, and
// says it in its answer to a request to stop, which has no other effect now.
func (s *systemd) extendStop(paths statedir.Paths) {
	if s == nil {
		return
	}
	api, err := ovnd.New(paths.APIHost())
	if err != nil {
		return
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if resp, err := api.Down(ctx); err == nil && resp.DrainDelay > 0 {
		delay := time.Duration(resp.DrainDelay) * time.Second
		s.send(fmt.Sprint("EXTEND_TIMEOUT_USEC=", (delay+stopTimeout).Microseconds()), fmt.Sprintf("STATUS=waiting %v for tasks to drain", delay))
	}
}
