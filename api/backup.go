package api

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// maxTrailerError limits the error in a trailer, in bytes: Go's client reads trailers of 4 KiB.
const maxTrailerError = 512

// A BackupBackend makes backups of a manager.
type BackupBackend interface {
	// Backup checks the request. It returns the result of a complete backup, and a function that
	// writes the archive.
	Backup(req types.BackupRequest) (result types.BackupResult, write func(context.Context, io.Writer) error, err error)
}

func backupRoutes(stop context.Context, backend BackupBackend, _ *forwarder) []router.Route {
	if backend == nil {
		return nil
	}
	return []router.Route{router.NewPostRoute("/ovnd/backup", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.BackupRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		result, write, err := backend.Backup(req)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(stop, cancel)()
		w.Header().Set("Content-Type", "application/gzip")
		w.Header().Set("Trailer", types.BackupResultTrailer)
		w.WriteHeader(http.StatusOK)
		if err := write(ctx, w); err != nil {
			result.Error = err.Error()[:min(len(err.Error()), maxTrailerError)]
		}
		text, _ := json.Marshal(result) // it has only plain fields
		w.Header().Set(types.BackupResultTrailer, string(text))
		return nil
	})}
}

// backupRoutesForManagers are the routes that a manager calls on other nodes for its backup.
func backupRoutesForManagers(context.Context, Config, *audit) []router.Route { return nil }
