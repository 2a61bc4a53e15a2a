package unexported

import (
	"errors"
	"reflect"
	"strings"
	"testing"
)

type (
	head   struct{ a int }
	longer struct{ a, added int }
	moved  struct{ added, a int }
)

func TestFields(t *testing.T) {
	owner := &struct {
		list  []*longer
		moved *moved
		byID  map[int]*head
		count uint32
	}{[]*longer{{a: 7, added: 8}}, &moved{added: 1, a: 2}, nil, 3}

	var list []*head
	var count *uint32
	if err := errors.Join(Read(&list, owner, "list"), Locate(&count, owner, "count")); err != nil || list[0].a != 7 || count != &owner.count {
		t.Fatalf("%v, %p, %v", list, count, err)
	}
	var nested *int
	if err := Locate(&nested, owner, "moved.a"); err != nil || nested != &owner.moved.a {
		t.Errorf("by a path: %p, %v", nested, err)
	}
	if err := Write(owner, "moved.a", 5); err != nil || owner.moved.a != 5 {
		t.Errorf("a write: %d, %v", owner.moved.a, err)
	}
	for field, err := range map[string]error{
		"renamed": Read(new(int), owner, "renamed"),
		"moved.a": Write(owner, "moved.a", "text"),
		"gone.a":  Read(new(int), owner, "gone.a"),
		"count.a": Read(new(int), owner, "count.a"),
		"list":    Read(&list, owner, "list", reflect.TypeFor[head]()),
		"moved":   Read(new(*head), owner, "moved"),
		"byID":    Read(new(map[string]*head), owner, "byID"),
		"count":   Read(new(uint64), owner, "count"),
	} {
		if err == nil || !strings.Contains(err.Error(), "no field "+field+" ") {
			t.Errorf("%s: %v, want an error that names the field", field, err)
		}
	}
}
