package apicore

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

type warningsKey struct{}

// withWarnings returns a context in which [Warn] adds to the header of a response.
func withWarnings(ctx context.Context, header http.Header) context.Context {
	return context.WithValue(ctx, warningsKey{}, header)
}

// Warn sends a warning to the client of [ProxyBackend.Connect], whose context ctx is. Call it before
// Connect returns, and from the same goroutine.
func Warn(ctx context.Context, text string) {
	if header, ok := ctx.Value(warningsKey{}).(http.Header); ok {
		header.Add(types.WarningHeader, text)
	}
}
