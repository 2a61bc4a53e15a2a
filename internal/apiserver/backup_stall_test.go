package apiserver

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

// A stalledBackup is a backend, and a client that reads nothing until the backup's context ends.
type stalledBackup struct {
	*httptest.ResponseRecorder
	ctx context.Context
}

func (s *stalledBackup) Backup(context.Context, types.BackupRequest, NodeVolumes) (BackupFunc, error) {
	return func(ctx context.Context, w io.Writer) (types.BackupResult, error) {
		s.ctx = ctx
		_, err := w.Write([]byte("archive"))
		return types.BackupResult{}, err
	}, nil
}

func (s *stalledBackup) Write([]byte) (int, error) {
	<-s.ctx.Done()
	return 0, context.Cause(s.ctx)
}

// The end of the context lets paused containers continue.
func TestBackupOfStalledClientEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &stalledBackup{ResponseRecorder: httptest.NewRecorder()}
		req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/ovnd/backup", strings.NewReader("{}"))
		req.Header.Set("Content-Type", "application/json")
		err := BackupRoutes(s, &remote.Client{Streams: t.Context()})[0].Handler()(t.Context(), s, req, nil)
		if err != nil || !errors.Is(context.Cause(s.ctx), errStalled) {
			t.Errorf("the backup ends with %v, %v", err, context.Cause(s.ctx))
		}
	})
}
