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
	spare := Manager{Name: "m", Volumes: names("db"), Spares: []Copy{{NodeID: "b", Volume: "db", As: "db"}}}
	for name, tt := range map[string]struct {
		want    Selection
		manager Manager
		sources []Source
		plan    string
	}{
		"all":              {all, Manager{Volumes: names("own")}, []Source{node("a", "db", "db logs")}, "[own] [db logs] [] []"},
		"one":              {Selection{Volumes: names("db")}, Manager{Volumes: names("own")}, []Source{node("a", "", "db logs")}, "[] [db] [logs on a (--volumes includes them)] []"},
		"one name":         {all, Manager{Name: "m", Volumes: names("db db.a")}, []Source{node("a", "", "db"), node("b", "", "db")}, "[db db.a] [db.a.2 db.b] [] [db on m, a, b]"},
		"a node is down":   {all, Manager{}, []Source{node("a", "", "db"), down}, "[] [db.a] [db on b (it is down)] [db on a, b]"},
		"deleted":          {all, Manager{}, []Source{{Node: "a", Expected: names("db"), Absent: names("db")}}, "[] [] [] []"},
		"private":          {all, Manager{}, []Source{node("a", "db", "")}, "[] [] [db on a (it gives only"},
		"too many":         {all, Manager{}, []Source{node("a", "", "x y z")}, "[] [] [x, y, z on a (it has more than 2"},
		"a spare":          {all, spare, []Source{node("b", "db", "db")}, "[] [db] [] []"},
		"only the spare":   {all, spare, []Source{down}, "[db] [] [db on b (it is down)]"},
		"unknown":          {Selection{Volumes: names("x")}, Manager{}, []Source{down}, "--volume x: no such volume"},
		"only on a downed": {Selection{Volumes: names("db")}, Manager{}, []Source{down}, "the backup would lack db on b (it is down)"},
		"whole or nothing": {Selection{All: true}, Manager{}, []Source{node("a", "", "x"), down}, "the backup would lack db on b (it is down)"},
		"one of two":       {Selection{Volumes: names("db")}, Manager{}, []Source{node("a", "", "db"), down}, "the backup would lack db on b"},
		"not asked for":    {Selection{Volumes: names("x")}, Manager{}, []Source{node("a", "", "x"), down}, "[] [x] [db on b (--volumes"},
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
