package builds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
)

func target(tag string, contexts ...string) Options {
	return Options{Tags: []string{tag}, Contexts: contexts}
}

func TestTargets(t *testing.T) {
	targets := Targets{
		"base": target("shop-base"), "unused": target("shop-unused"), "broken": target("shop-broken"),
		"api": target("shop-api", "b=target:base", "docs=./docs"), "web": target("shop-web", "b=target:base", "a=target:api"),
		"after": target("shop-after", "b=target:broken"), "lost": target("shop-lost", "x=target:missing"),
		"hen": target("hen", "e=target:egg"), "egg": target("egg", "h=target:hen"),
	}
	for _, c := range []struct {
		names, built []string
		err          string
	}{
		{names: []string{"web", "api"}, built: []string{
			"base", "api b=docker-image://shop-base docs=./docs", "web b=docker-image://shop-base a=docker-image://shop-api",
		}},
		{names: []string{"after"}, built: []string{"broken"}, err: "it fails"},
		{names: []string{"lost"}, err: "no image to build for missing"},
		{names: []string{"hen"}, err: "hen and egg use each other"},
	} {
		var mu sync.Mutex
		var built []string
		err := targets.Each(t.Context(), c.names, func(_ context.Context, name string, o Options) error {
			mu.Lock()
			defer mu.Unlock()
			built = append(built, strings.Join(append([]string{name}, o.Contexts...), " "))
			if name == "broken" {
				return errors.New("it fails")
			}
			return nil
		})
		if !slices.Equal(built, c.built) {
			t.Errorf("%v: built %q, want %q", c.names, built, c.built)
		}
		if (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
			t.Errorf("%v: error %v, want %q", c.names, err, c.err)
		}
	}
}
