package apiserver

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/model"
)

// statHeader describes the file that `docker cp` copies, as JSON in base64.
const statHeader = "X-Docker-Container-Path-Stat"

// archivePath returns the container and the path that a request names.
func (a *containerAPI) archivePath(r *http.Request, vars map[string]string) (c model.Container, path string, err error) {
	if err := httputils.ParseForm(r); err != nil {
		return c, "", err
	}
	path = r.Form.Get("path")
	if path == "" {
		return c, "", invalid("bad parameter: 'path' cannot be empty")
	}
	c, err = a.find(vars["name"])
	return c, path, err
}

func (a *containerAPI) stat(w http.ResponseWriter, id, path string) error {
	st, err := a.stored.StatFile(id, path)
	if err != nil {
		return err
	}
	b, err := json.Marshal(st)
	if err != nil {
		return err
	}
	w.Header().Set(statHeader, base64.StdEncoding.EncodeToString(b))
	return nil
}

func (a *containerAPI) statArchive(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	c, path, err := a.archivePath(r, vars)
	if err != nil {
		return err
	}
	return a.stat(w, c.ID, path)
}

func (a *containerAPI) getArchive(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	c, path, err := a.archivePath(r, vars)
	if err != nil {
		return err
	}
	if err := a.stat(w, c.ID, path); err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionArchivePath, nil))
	return sendFiles(w, "application/x-tar", func(w io.Writer) error { return a.stored.ArchiveFiles(ctx, c.ID, path, w) })
}

func (a *containerAPI) putArchive(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	c, path, err := a.archivePath(r, vars)
	if err != nil {
		return err
	}
	if err := a.stored.ExtractFiles(ctx, c.ID, path, r.Body, httputils.BoolValue(r, "noOverwriteDirNonDir")); err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionExtractToDir, nil))
	w.WriteHeader(http.StatusOK)
	return nil
}

func (a *containerAPI) export(ctx context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionExport, nil))
	return sendFiles(w, "application/octet-stream", func(w io.Writer) error { return a.stored.ExportFiles(ctx, c.ID, w) })
}

func (a *containerAPI) changes(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	list, err := a.stored.ChangedFiles(c.ID)
	if err != nil {
		return err
	}
	if len(list) == 0 {
		_, err := io.WriteString(w, "null\n") // as Docker does
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, list)
}
