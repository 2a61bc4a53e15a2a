package apiserver

import (
	"net/http"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/distribution/reference"

	"github.com/ovnd/ovnd/internal/image"
)

// An imageFilter has the filters of `docker image ls` and `prune`.
type imageFilter struct {
	filters
	dangling      *bool     // whether an image must have no tag; nil: either
	since, before time.Time // creation, both exclusive; zero: no bound
}

// filter reads the filters of a request. Filters not in known are an error.
func (s imageServer) filter(r *http.Request, known ...string) (f imageFilter, err error) {
	if f.filters, err = parseFilters(r.URL.Query().Get("filters"), known...); err != nil {
		return f, err
	}
	value, ok, err := f.one("dangling")
	if err != nil {
		return f, err
	}
	if ok {
		dangling, err := strconv.ParseBool(value)
		if err != nil {
			return f, invalid("invalid filter 'dangling=%s': want true or false", value)
		}
		f.dangling = &dangling
	}
	for _, term := range f.filters["until"] {
		until, err := parseTime(term, time.Now())
		if err != nil {
			return f, invalid("invalid filter 'until': %w", err)
		}
		f.onlyBefore(until)
	}
	for _, name := range f.filters["before"] {
		img, err := s.images.Get(name)
		if err != nil {
			return f, imageError(err)
		}
		f.onlyBefore(img.Created())
	}
	for _, name := range f.filters["since"] {
		img, err := s.images.Get(name)
		if err != nil {
			return f, imageError(err)
		}
		if img.Created().After(f.since) {
			f.since = img.Created()
		}
	}
	return f, nil
}

// onlyBefore adds an upper bound of the creation time. The earliest one counts.
func (f *imageFilter) onlyBefore(t time.Time) {
	if f.before.IsZero() || t.Before(f.before) {
		f.before = t
	}
}

func (f imageFilter) match(img *image.Image) bool {
	tags, digests := imageNames(img)
	created := img.Created()
	if f.dangling != nil && *f.dangling != (len(tags) == 0) {
		return false
	}
	earlyEnough := f.before.IsZero() || created.Before(f.before)
	lateEnough := f.since.IsZero() || created.After(f.since)
	named := len(f.filters["reference"]) == 0 || slices.ContainsFunc(slices.Concat(tags, digests), f.matchReference)
	return earlyEnough && lateEnough && named && f.wantsLabels(img.Config.Config.Labels)
}

// matchReference compares a name, with and without its tag or digest, and with and
// without the default registry, with the patterns of the filter "reference".
func (f imageFilter) matchReference(name string) bool {
	named, err := reference.ParseNormalizedNamed(name)
	return err == nil && f.some("reference", func(pattern string) bool {
		return slices.ContainsFunc([]string{
			reference.FamiliarString(named), reference.FamiliarName(named), named.String(), named.Name(),
		}, func(s string) bool {
			ok, err := path.Match(pattern, s)
			return ok && err == nil
		})
	})
}
