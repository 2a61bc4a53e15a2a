package background

import (
	"context"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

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
	s := &systemd{conn: conn}
	forUs := pid == "" || pid == strconv.Itoa(os.Getpid())
	if n, err := strconv.ParseInt(usec, 10, 64); err == nil && n > 0 && forUs {
		s.watchdog = time.Duration(n) * time.Microsecond
	}
	return s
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
}

// watch notifies the watchdog twice per period, as sd_watchdog_enabled(3) recommends.
func (s *systemd) watch(ctx context.Context, paths statedir.Paths, describe func(types.Status) string) {
	for {
		asked, cancel := context.WithTimeout(ctx, s.watchdog/2)
		if status, err := Status(asked, paths); err == nil {
			s.send("WATCHDOG=1", "STATUS="+describe(status))
		}
		cancel()
		select {
		case <-time.After(s.watchdog / 2):
		case <-ctx.Done():
			return
		}
	}
}

// stopping reports that the node is about to stop.
func (s *systemd) stopping() { s.send("STOPPING=1", "STATUS=stopping") }
