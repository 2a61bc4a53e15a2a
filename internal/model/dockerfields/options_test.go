package dockerfields

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/api/types/volume"
)

// requests are Docker's requests with their tables.
var requests = []struct {
	name    string
	table   Table
	request any
}{
	{"container", Container, container.CreateRequest{}},
	{"service", Service, swarm.ServiceSpec{}},
	{"volume", Volume, volume.CreateRequest{}},
	{"local network", LocalNetwork, network.CreateRequest{}},
	{"network of the swarm", SwarmNetwork, network.CreateRequest{}},
}

// Every field of Docker's create requests has an entry. If a newer moby module adds one,
// this test fails until somebody decides what happens with it.
func TestEveryField(t *testing.T) {
	for _, r := range requests {
		w := walker{t: t, table: r.table, seen: make(map[string]bool)}
		w.visit(reflect.TypeOf(r.request), func(v reflect.Value) reflect.Value {
			request := reflect.New(reflect.TypeOf(r.request))
			request.Elem().Set(v)
			return request
		})
		for kind := range r.table {
			if !w.seen[kind] {
				t.Errorf("%s: the table has the type %s, which the request has not", r.name, kind)
			}
		}
	}
}

// A walker visits the types of a request.
type walker struct {
	t     *testing.T
	table Table
	seen  map[string]bool
}

// visit checks the fields of a type. in returns the request that has v, a value of the
// type, in its place.
func (w *walker) visit(kind reflect.Type, in func(v reflect.Value) reflect.Value) {
	switch kind.Kind() {
	case reflect.Pointer:
		w.visit(kind.Elem(), func(v reflect.Value) reflect.Value {
			p := reflect.New(kind.Elem())
			p.Elem().Set(v)
			return in(p)
		})
		return
	case reflect.Slice:
		w.visit(kind.Elem(), func(v reflect.Value) reflect.Value { return in(reflect.Append(reflect.Zero(kind), v)) })
		return
	case reflect.Map:
		w.visit(kind.Elem(), func(v reflect.Value) reflect.Value {
			m := reflect.MakeMap(kind)
			m.SetMapIndex(reflect.Zero(kind.Key()), v)
			return in(m)
		})
		return
	}
	name := kind.String()
	if kind.Kind() != reflect.Struct || !ofDocker(kind) || w.seen[name] {
		return
	}
	w.seen[name] = true
	known := w.table[name]
	count := 0
	for i := range kind.NumField() {
		f := kind.Field(i)
		if !f.IsExported() {
			continue
		}
		count++
		place := func(v reflect.Value) reflect.Value {
			s := reflect.New(kind).Elem()
			s.Field(i).Set(v)
			return in(s)
		}
		if w.answered(known, name, f, place) {
			w.visit(f.Type, place)
		}
	}
	if total := known.count(); total != count {
		w.t.Errorf("the table has %d fields of %s, which has %d", total, name, count)
	}
}

func (f fields) count() int {
	return len(strings.Fields(f.works+" "+f.ignored+" "+f.checked)) + len(f.warns) + len(f.refuses)
}

// answered checks the entry of one field. It reports whether the table covers the fields
// of its type too.
func (w *walker) answered(known fields, kind string, f reflect.StructField, in func(reflect.Value) reflect.Value) (inner bool) {
	for name := range strings.FieldsSeq(known.works + " " + known.ignored + " " + known.checked) {
		if name == f.Name {
			return strings.Contains(" "+known.works+" ", " "+name+" ")
		}
	}
	warning, warns := known.warns[f.Name]
	refusal, refuses := known.refuses[f.Name]
	if !warns && !refuses {
		w.t.Errorf("%s.%s has no entry: decide whether it has its effect, or what clients are told", kind, f.Name)
		return false
	}
	request := in(sample(f.Type))
	warnings, err := w.table.Check(request.Interface(), nil)
	if got := strings.Join(warnings, "\n"); warns && (warning.text == "" || !strings.Contains(got, warning.text)) {
		w.t.Errorf("%s.%s: warnings %q, want %q", kind, f.Name, got, warning.text)
	}
	if refuses && (err == nil || refusal.text == "" || !strings.Contains(err.Error(), refusal.text)) {
		w.t.Errorf("%s.%s: %v, want %q", kind, f.Name, err, refusal.text)
	}
	if warnings, _ := w.table.Check(request.Interface(), []string{warning.needs}); warning.needs != "" && len(warnings) > 0 {
		w.t.Errorf("%s.%s on a node with the controller %s: %q", kind, f.Name, warning.needs, warnings)
	}
	return false
}

// sample returns a value of a field that a client has set.
func sample(kind reflect.Type) reflect.Value {
	v := reflect.New(kind).Elem()
	switch kind.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(kind.Elem()))
		v.Elem().Set(sample(kind.Elem()))
	case reflect.Slice:
		v.Set(reflect.Append(v, sample(kind.Elem())))
	case reflect.Map:
		v.Set(reflect.MakeMap(kind))
		v.SetMapIndex(sample(kind.Key()), sample(kind.Elem()))
	case reflect.Struct:
		if kind == reflect.TypeFor[netip.Addr]() {
			return reflect.ValueOf(netip.IPv6LinkLocalAllNodes())
		}
		if kind.NumField() > 0 {
			v.Field(0).Set(sample(kind.Field(0).Type))
		}
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int64:
		v.SetInt(1)
	case reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(1)
	}
	return v
}

// ofDocker reports whether Docker's API defines a type and its fields.
func ofDocker(kind reflect.Type) bool {
	return (strings.HasPrefix(kind.PkgPath(), "github.com/moby/") || strings.HasPrefix(kind.PkgPath(), "github.com/docker/")) &&
		kind.NumField() > 0 && kind.Field(0).IsExported()
}
