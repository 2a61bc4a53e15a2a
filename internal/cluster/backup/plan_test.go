package backup

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestPlan(t *testing.T) {
	all, names := Selection{All: true, AllowMissing: true}, strings.Fields
	node := func(name, expected, offered string) Source {
		return Source{NodeID: name, Node: name, Expected: names(expected), Offered: names(offered)}
	}
	down := Source{NodeID: "b", Node: "b", Expected: names("db"), Err: errors.New("it is down")}
	byDefault := Selection{Services: true, Needs: func(volume string) bool { return volume == "db" }}
	cache, docker, stale := down, down, down
	cache.Expected, docker.Unreliable, stale.Outdated = names("cache"), true, names("db")
	spare := Manager{Name: "m", Volumes: names("db"), Spares: []Copy{{NodeID: "b", Volume: "db", As: "db"}}}
	for name, tt := range map[string]struct {
		want    Selection
		manager Manager
		sources []Source
		plan    string
	}{
		"all":                   {all, Manager{Volumes: names("own")}, []Source{node("a", "db", "db logs")}, "[own] [db logs] [] []"},
		"one":                   {Selection{Volumes: names("db")}, Manager{Volumes: names("own")}, []Source{node("a", "", "db logs")}, "[] [db] [logs on a (--volumes includes them)] []"},
		"one name":              {all, Manager{Name: "m", Volumes: names("db db.a")}, []Source{node("a", "", "db"), node("b", "", "db")}, "[db db.a] [db.a.2 db.b] [] [db on m, a, b]"},
		"a node is down":        {all, Manager{}, []Source{node("a", "", "db"), down}, "[] [db.a] [db on b (it is down)] [db on a, b]"},
		"deleted":               {all, Manager{}, []Source{{Node: "a", Expected: names("db"), Absent: names("db")}}, "[] [] [] []"},
		"private":               {all, Manager{}, []Source{node("a", "db", "")}, "[] [] [db on a (it gives only"},
		"too many":              {all, Manager{}, []Source{node("a", "", "x y z")}, "[] [] [x, y, z on a (it has more than 2"},
		"a spare":               {all, spare, []Source{node("b", "db", "db")}, "[] [db] [] []"},
		"only the spare":        {all, spare, []Source{down}, "[db] [] [db on b (it is down)]"},
		"unknown":               {Selection{Volumes: names("x")}, Manager{}, []Source{down}, "--volume x: no such volume"},
		"only on a downed":      {Selection{Volumes: names("db")}, Manager{}, []Source{down}, "the backup would lack db on b (it is down)"},
		"whole or nothing":      {Selection{All: true}, Manager{}, []Source{node("a", "", "x"), down}, "the backup would lack db on b (it is down)"},
		"one of two":            {Selection{Volumes: names("db")}, Manager{}, []Source{node("a", "", "db"), down}, "the backup would lack db on b"},
		"by default":            {byDefault, Manager{Volumes: names("db old own"), OfServices: names("old")}, []Source{node("a", "", "logs")}, "[db old] [logs] [] []"},
		"a needed one is down":  {byDefault, Manager{}, []Source{down}, "the backup would lack db on b"},
		"a cache is down":       {byDefault, Manager{}, []Source{cache}, "[] [] [cache on b (it is down)]"},
		"an older copy is down": {byDefault, Manager{}, []Source{stale}, "[] [] [db on b (it is down)]"},
		"Docker's node":         {byDefault, Manager{}, []Source{docker}, "[] [] [db on b (it is down)]"},
		"not asked for":         {Selection{Volumes: names("x")}, Manager{}, []Source{node("a", "", "x"), down}, "[] [x] [db on b (--volumes"},
	} {
		p, err := NewPlan(tt.want, tt.manager, tt.sources, 2)
		var copies []string
		for _, c := range p.Copies {
			copies = append(copies, c.As)
		}
		got := fmt.Sprint(p.Own, copies, p.Lacking, p.Ambiguous)
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, tt.plan) {
			t.Errorf("%s: %s, want %s", name, got, tt.plan)
		}
	}
}

// TestNightlyBackup writes two backups to one file.
func TestNightlyBackup(t *testing.T) {
	const ofSlot = "web.1_0123456789ab_01234567"
	byDefault, all := Selection{Services: true, Needs: func(volume string) bool { return volume == "db" }}, Selection{All: true}
	has := func(node string, volumes ...string) []Source {
		return []Source{{NodeID: node, Node: node, Offered: volumes}}
	}
	manifest := func(want Selection, sources []Source) *Manifest {
		p, err := NewPlan(want, Manager{NodeID: "m"}, sources, 2)
		if err != nil {
			t.Fatal(err)
		}
		return &Manifest{Copies: p.Copies, Coverage: p.Coverage}
	}
	for name, tt := range map[string]struct {
		first, second Selection
		before, after []Source
		refused       bool
	}{
		"the node is lost":            {byDefault, byDefault, has("a", "db"), has("b", "db"), true},
		"the volume has moved":        {byDefault, byDefault, has("a", "db"), append(has("a"), has("b", "db")...), false},
		"a cache is lost":             {byDefault, byDefault, has("a", "cache"), nil, false},
		"an ephemeral node has ended": {byDefault, byDefault, []Source{{NodeID: "a", Offered: []string{"db"}, Unreliable: true}}, nil, false},
		"no volumes":                  {byDefault, Selection{}, has("a", "db"), has("a", "db"), true},
		"a chosen volume is deleted":  {all, byDefault, has("a", "db"), has("a"), true},
		"a slot's volume is deleted":  {all, all, has("a", ofSlot), has("a"), false},
	} {
		if more := manifest(tt.first, tt.before).Exceeds(manifest(tt.second, tt.after)); (more != "") != tt.refused {
			t.Errorf("%s: the old file has %q", name, more)
		}
	}
}
