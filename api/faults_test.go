package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/fault"
)

func TestStackOfEnd(t *testing.T) {
	names := make(map[string][]fault.Names)
	for stack, services := range map[string]string{"": "web", "shop": "shop_db shop_web shop_cache shop_worker", "Blog": "Blog_db"} {
		for name := range strings.FieldsSeq(services) {
			names[stack] = append(names[stack], fault.NamesOf(name, name))
		}
	}
	for end, want := range map[string]string{
		"web": " true <nil>", "shop_db:80": " true <nil>", "cache": "shop true <nil>", "w*": "shop true <nil>", "*": " true <nil>", "none": " false <nil>",
		"db": " false db is in the stacks Blog and shop: write its full name, such as Blog_db",
	} {
		stack, known, err := stackOf(end, names)
		if got := fmt.Sprintf("%s %v %v", stack, known, err); got != want {
			t.Errorf("%s: %q, want %q", end, got, want)
		}
	}
}
