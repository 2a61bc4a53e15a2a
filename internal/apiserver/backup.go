package apiserver

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

// maxTrailerError limits the error in a trailer, in bytes: Go's client reads trailers of 4 KiB.
const maxTrailerError = 512

// A BackupFunc writes an archive, and describes it.
type BackupFunc func(context.Context, io.Writer) (types.BackupResult, error)

// A BackupBackend makes backups of a manager.
type BackupBackend interface {
	// Backup checks the request. ctx limits only the check.
	Backup(ctx context.Context, req types.BackupRequest, others NodeVolumes) (BackupFunc, error)
}

// BackupRoutes serves /ovnd/backup.
func BackupRoutes(backend BackupBackend, others *remote.Client) []router.Route {
	return []router.Route{router.NewPostRoute("/ovnd/backup", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.BackupRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		defer context.AfterFunc(others.Streams, func() { cancel(nil) })()
		write, err := backend.Backup(ctx, req, nodeVolumes{others})
		if err != nil {
			return err
		}
		w.Header().Set("Content-Type", "application/gzip")
		w.Header().Set("Trailer", types.BackupResultTrailer)
		w.WriteHeader(http.StatusOK)
		result, err := write(ctx, watchedWriter{w, cancel}) // a client behind ssh can vanish unnoticed
		if err != nil {
			result = types.BackupResult{Error: err.Error()[:min(len(err.Error()), maxTrailerError)]}
		}
		text, _ := json.Marshal(result) // it has only plain fields
		w.Header().Set(types.BackupResultTrailer, string(text))
		return nil
	})}
}
