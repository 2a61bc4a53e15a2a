// Package stoplimit finds out whether systemd lets a node stop in good order when the machine shuts down.
//
// A user's services run below the system's unit user@UID.service. When the TimeoutStopSec of that unit is over, systemd
// kills them all, whatever their own units say or EXTEND_TIMEOUT_USEC asks for. systemd's own value is 2 minutes.
// Ubuntu lowers it to 5 s, in /usr/lib/systemd/system/user@.service.d/timeout.conf. Only root can raise it.
package stoplimit

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

const (
	// needed is the TimeoutStopSec of the node's own unit.
	needed = time.Minute
	// dropIn adds the longest drain delay to that.
	dropIn = `[Service]\nTimeoutStopSec=6min\n`
	// dropInName has to sort after timeout.conf: systemd applies drop-ins in the order of their names, whatever their
	// directory. So the override.conf of "systemctl edit" would have no effect.
	dropInName = "zz-ovnd.conf"
	// askTimeout limits the wait for systemd's answer.
	askTimeout = 2 * time.Second
)

// Check returns a warning and its remedy if systemd kills this user's services too soon. Both are empty otherwise, and
// if systemd does not answer.
func Check(ctx context.Context) (warning, remedy string) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	unit := fmt.Sprintf("user@%d.service", os.Getuid())
	out, _ := exec.CommandContext(ctx, "systemctl", "show", "--property=TimeoutStopUSec", "--value", unit).Output() // then out is empty
	// systemd writes "1min 30s". "infinity" and days do not parse, and are long enough.
	limit, err := time.ParseDuration(strings.NewReplacer("min", "m", " ", "", "\n", "").Replace(string(out)))
	if err != nil || limit >= needed {
		return "", ""
	}
	file := "/etc/systemd/system/" + unit + ".d/" + dropInName
	return fmt.Sprintf("at shutdown systemd kills this user's services after %v (TimeoutStopSec of %s), so tasks can lose their grace periods", limit, unit),
		fmt.Sprintf("printf '%s' | sudo install -D -m 644 /dev/stdin %s && sudo systemctl daemon-reload", dropIn, file)
}
