// Package dockerfields says what ovnd does with each field of Docker's create requests. A
// field has its effect, or the client gets an error or a warning.
package dockerfields

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// A Table covers all fields of a request, by the name of their type.
type Table map[string]fields

// fields are the fields of one type. Names are separated by spaces.
type fields struct {
	works   string // they have their effect, with every value
	ignored string // they have no effect in Docker on Linux either
	// checked are refused, or have a warning, for some values only. The code that uses
	// them decides.
	checked string
	warns   map[string]answer
	refuses map[string]answer
}

// An answer is the warning or error for a field that is set.
type answer struct {
	text  string
	needs string // no answer on a node with this controller of cgroups
}

// Check returns a warning for each field of a request that has no effect here, and an error that names all fields which are
// refused. request is a pointer to a struct. controllers lists the controllers of the node's cgroup.
func (t Table) Check(request any, controllers []string) (warnings []string, err error) {
	c := checker{table: t, controllers: controllers}
	c.visit(reflect.ValueOf(request))
	return c.warnings, errors.Join(c.refused...)
}

type checker struct {
	table       Table
	controllers []string
	warnings    []string
	refused     []error
}

func (c *checker) visit(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			c.visit(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			c.visit(v.Index(i))
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			c.visit(v.MapIndex(key))
		}
	case reflect.Struct:
		known, ok := c.table[v.Type().String()]
		for i := range v.NumField() {
			if name := v.Type().Field(i).Name; ok && !unset(v.Field(i)) && !c.answer(known, name) {
				c.visit(v.Field(i))
			}
		}
	}
}

// answer adds the answer for a field that is set, and reports whether there is one.
func (c *checker) answer(known fields, name string) bool {
	if a, ok := known.refuses[name]; ok {
		c.refused = append(c.refused, errors.New(a.text))
		return true
	}
	a, ok := known.warns[name]
	if !ok {
		return false
	}
	lacking := a.needs == "" || !slices.Contains(c.controllers, a.needs)
	if lacking && !slices.Contains(c.warnings, a.text) {
		c.warnings = append(c.warnings, a.text)
	}
	return true
}

// unset reports whether a client has left a field out. Clients send false and 0 for
// many options that their users did not set.
func unset(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return true
		}
		return v.Elem().Kind() != reflect.Struct && unset(v.Elem())
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	}
	return v.IsZero()
}

// Checked returns the fields of which only some values are refused, as "type.field".
func (t Table) Checked() (names []string) {
	for kind, known := range t {
		for name := range strings.FieldsSeq(known.checked) {
			names = append(names, fmt.Sprintf("%s.%s", kind, name))
		}
	}
	slices.Sort(names)
	return names
}
