// Package unexported reaches unexported fields of other libraries. If a version of a library lacks a field, the caller gets
// an error that names the field.
package unexported

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unsafe"
)

// Locate sets *to to the address of a field of the struct that owner points to. T is the field's type, or a copy of its
// declaration. A copied struct may omit trailing fields, unless its type is listed in whole. name may be a path through
// structs and their pointers, as in "a.b".
func Locate[T any](to **T, owner any, name string, whole ...reflect.Type) error {
	field := fieldAt(reflect.ValueOf(owner), name)
	if !field.IsValid() || !mirrors(reflect.TypeFor[T](), field.Type(), whole) {
		return fmt.Errorf("this version of %T has no field %s of type %v", owner, name, reflect.TypeFor[T]())
	}
	*to = (*T)(unsafe.Pointer(field.UnsafeAddr()))
	return nil
}

// fieldAt returns the field at a path, or the zero Value.
func fieldAt(v reflect.Value, path string) reflect.Value {
	for name := range strings.SplitSeq(path, ".") {
		if v = reflect.Indirect(v); v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		v = v.FieldByName(name)
	}
	return v
}

// Read is [Locate], but copies the field.
func Read[T any](to *T, owner any, name string, whole ...reflect.Type) error {
	var field *T
	if err := Locate(&field, owner, name, whole...); err != nil {
		return err
	}
	*to = *field
	return nil
}

// Write assigns a value to a field. It is for a field whose type cannot be named, such as an interface of an internal
// package.
func Write(owner any, name string, value any) error {
	field, v := fieldAt(reflect.ValueOf(owner), name), reflect.ValueOf(value)
	if !field.IsValid() || !v.Type().AssignableTo(field.Type()) {
		return fmt.Errorf("this version of %T has no field %s for a %T", owner, name, value)
	}
	reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Elem().Set(v)
	return nil
}

// mirrors reports whether a value of type theirs can be used as one of type ours.
func mirrors(ours, theirs reflect.Type, whole []reflect.Type) bool {
	if ours == theirs || ours.Kind() != theirs.Kind() {
		return ours == theirs
	}
	switch ours.Kind() {
	case reflect.Uint64:
		return true
	case reflect.Map:
		return ours.Key() == theirs.Key() && mirrors(ours.Elem(), theirs.Elem(), whole)
	case reflect.Pointer, reflect.Slice:
		return mirrors(ours.Elem(), theirs.Elem(), whole)
	case reflect.Struct:
		for a := range ours.Fields() {
			b, ok := theirs.FieldByName(a.Name)
			if !ok || len(b.Index) != 1 || a.Offset != b.Offset || !mirrors(a.Type, b.Type, whole) {
				return false
			}
		}
		return !slices.Contains(whole, ours) || ours.Size() == theirs.Size()
	default:
		return false
	}
}
