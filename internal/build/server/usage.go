package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	buildtypes "github.com/moby/moby/api/types/build"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/image/buildcache"
)

// idLength is that of BuildKit's IDs, for which Docker's tables have room.
const idLength = 25

func cacheRecord(e buildcache.Entry) buildtypes.CacheRecord {
	r := buildtypes.CacheRecord{ID: e.Key[:min(idLength, len(e.Key))], Type: "regular", Description: e.Description, Size: e.Size, CreatedAt: e.Created, LastUsedAt: &e.Used}
	if e.Mount {
		r.Type = "exec.cachemount"
	}
	return r
}

// CacheUsage returns the records of the build cache.
func (s *Server) CacheUsage() ([]buildtypes.CacheRecord, error) {
	entries, err := s.builder.Usage()
	records := make([]buildtypes.CacheRecord, len(entries))
	for i, e := range entries {
		records[i] = cacheRecord(e)
	}
	return records, err
}

func errFilter(name string) error {
	return errdefs.InvalidParameter(fmt.Errorf("invalid filter %q: the build cache has only until=DURATION", name))
}

func (s *Server) postPrune(_ context.Context, w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	unusedFor, err := parseUntil(query.Get("filters"))
	if err != nil {
		return err
	}
	var keep int64
	for _, name := range []string{"keep-storage", "reserved-space", "max-used-space"} {
		size, err := strconv.ParseInt(cmp.Or(query.Get(name), "0"), 10, 64)
		if err != nil {
			return errdefs.InvalidParameter(fmt.Errorf("%s: %q is not a number of bytes", name, query.Get(name)))
		}
		keep = max(keep, size)
	}
	removed, err := s.builder.Prune(unusedFor, keep)
	if err != nil {
		return err
	}
	report := buildtypes.CachePruneReport{CachesDeleted: []string{}}
	for _, e := range removed {
		report.CachesDeleted = append(report.CachesDeleted, cacheRecord(e).ID)
		report.SpaceReclaimed += uint64(e.Size)
	}
	return httputils.WriteJSON(w, http.StatusOK, report)
}

// parseUntil returns the duration of the filter until, 0 without one. Clients send a filter's values as a list or as a set.
func parseUntil(text string) (unusedFor time.Duration, err error) {
	var filters map[string]json.RawMessage
	if err := json.Unmarshal([]byte(cmp.Or(text, "{}")), &filters); err != nil {
		return 0, errdefs.InvalidParameter(fmt.Errorf("filters: %w", err))
	}
	for name, raw := range filters {
		var values []string
		var set map[string]bool
		if json.Unmarshal(raw, &values) != nil && json.Unmarshal(raw, &set) == nil {
			for value := range set {
				values = append(values, value)
			}
		}
		if known := name == "until" || name == "unused-for"; !known || len(values) != 1 {
			return 0, errFilter(name)
		}
		if unusedFor, err = time.ParseDuration(values[0]); err != nil {
			return 0, errFilter(name + "=" + values[0])
		}
	}
	return unusedFor, nil
}
