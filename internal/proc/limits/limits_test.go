package limits

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

func TestRefusalIsLogged(t *testing.T) {
	if budget.Use(0).AdmitShare(budget.MaxDescriptors()) == nil {
		t.Fatal("one use gets all descriptors")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var log strings.Builder
	LogRefusals(ctx, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		cancel()
		return a
	}})))
	if !strings.Contains(log.String(), budget.ErrDescriptors.Error()) {
		t.Errorf("the log has %q", log.String())
	}
}
