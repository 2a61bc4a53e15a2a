package apiserver

import (
	"context"
	"net"
	"net/http"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
)

func invalid(format string, args ...any) error { return apicore.Invalid(format, args...) }

func isTrue(s string) bool { return apicore.IsTrue(s) }

func writeError(w http.ResponseWriter, status int, message string) {
	apicore.WriteError(w, status, message)
}

// Upgrade is an [apicore.Upgrader] that answers as Docker does.
func Upgrade(ctx context.Context, w http.ResponseWriter, r *http.Request) (net.Conn, error) {
	h, err := hijack(ctx, w, r, false)
	if err != nil {
		return nil, err
	}
	return apicore.WithBuffered(h.Conn, h.in), nil
}
