package apiserver

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"testing"
)

func TestCallsOfManagersAreLogged(t *testing.T) {
	var log strings.Builder
	a := audit{log: slog.New(slog.NewTextHandler(&log, nil))}
	call := a.logged("logs", func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error { return nil })
	err := call(context.WithValue(t.Context(), managerKey{}, "m1"), nil, nil, map[string]string{"name": "web.1"})
	if err != nil || !strings.Contains(log.String(), "manager=m1 action=logs task=web.1") {
		t.Errorf("%v; the log has %q", err, &log)
	}
}
