package startup

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

func TestJobsDaemonEndsADayAfterItsLastTraffic(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "job-01234567-0123456789ab")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(statedir.LockFile.In(dir), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		const busy = 2 * time.Hour
		began := time.Now()
		cli.TouchJobDir(dir)
		why := awaitAbandonment(t.Context(), dir, func() uint64 { return uint64(min(time.Since(began), busy)) })
		if took := time.Since(began).Round(time.Minute); why == "" || took != busy+24*time.Hour {
			t.Errorf("the daemon stops after %v, because %q", took, why)
		}
	})
}

func TestJobsDaemonNoticesAnEarlyDeletion(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(statedir.LockFile.In(dir), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		time.AfterFunc(time.Millisecond, func() { _ = os.Remove(statedir.LockFile.In(dir)) })
		if awaitAbandonment(ctx, dir, nil) == "" {
			t.Error("the daemon goes on")
		}
	})
}
