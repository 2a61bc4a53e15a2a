package workload

import (
	"cmp"
	"context"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// Defaults for a task's log.
const (
	logFileSize = 8 << 20 // bytes in each file
	logFiles    = 2
)

func (f recordFiles) logConfig(id string, limits model.LogLimits) sandbox.LogConfig {
	return sandbox.LogConfig{
		Path:    filepath.Join(f.logDir(), id+".log"),
		MaxSize: cmp.Or(limits.MaxSize, logFileSize), MaxFiles: cmp.Or(limits.MaxFiles, logFiles),
	}
}

// LogPath returns the file with the newest lines of a container's log.
func (r *Runner) LogPath(id string) string { return r.files.logConfig(id, model.LogLimits{}).Path }

// Logs calls each for the lines of a container's log. With o.Follow it returns when end is
// closed.
func (r *Runner) Logs(ctx context.Context, id string, limits model.LogLimits, o model.LogOptions, end <-chan struct{}, each func(model.LogLine) error) error {
	opts := sandbox.LogOptions{Follow: o.Follow, Since: o.Since, Until: o.Until, Tail: o.Tail, Stdout: o.Stdout, Stderr: o.Stderr, End: end}
	return sandbox.ReadLogs(ctx, r.files.logConfig(id, limits), opts, func(l sandbox.LogLine) error {
		return each(model.LogLine{Time: l.Time, Stderr: l.Stream == sandbox.Stderr, Data: l.Data})
	})
}
