package guests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/docker/cli/cli/command/formatter"
	"github.com/docker/cli/cli/command/inspect"
	flagshelper "github.com/docker/cli/cli/flags"
	"github.com/docker/cli/opts"
	"github.com/docker/cli/templates"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// An objectKind describes one of ovnd's own kinds of objects, to give it Docker's `ls`, `inspect`
// and `rm`.
type objectKind[T any] struct {
	noun   string // in the singular
	list   func(*ovnd.Client, context.Context) ([]T, error)
	get    func(*ovnd.Client, context.Context, string) (T, error)
	ended  func(T) bool // such objects are listed only with --all
	name   func(T) string
	table  string                     // the default format
	header formatter.SubHeaderContext // column titles by field
	row    func(T) map[string]string  // the fields of --format
	// filters return the values that each key of --filter compares. "id" and "name" match by prefix.
	filters map[string]func(T) []string
}

// listFlags are the flags of `ls`.
type listFlags struct {
	all, quiet bool
	format     string
	filter     opts.FilterOpt
}

// A row is one line of a list, by field.
type row map[string]string

// FullHeader implements formatter.SubContext. Only the header's is used.
func (r row) FullHeader() any { return r }

func (k *objectKind[T]) newListCommand(c *cli.CLI) *cobra.Command {
	f := listFlags{filter: opts.NewFilterOpt()}
	cmd := &cobra.Command{
		Use:               "ls [OPTIONS]",
		Aliases:           []string{"list"},
		Short:             "List " + k.noun + "s",
		Args:              cli.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, _ []string) error {
			for key := range f.filter.Value() {
				if k.filters[key] == nil {
					return fmt.Errorf("invalid filter '%s': want %s", key, k.filterKeys())
				}
			}
			all, err := k.list(api, ctx)
			if err != nil {
				return err
			}
			return k.print(c.Out, &f, slices.DeleteFunc(all, func(o T) bool { return !k.shows(&f, o) }))
		}),
	}
	flags := cmd.Flags()
	flags.BoolVarP(&f.all, "all", "a", false, "Show also "+k.noun+"s that have ended")
	flags.BoolVarP(&f.quiet, "quiet", "q", false, "Only display IDs")
	flags.StringVar(&f.format, "format", "", flagshelper.FormatHelp)
	flags.VarP(&f.filter, "filter", "f", "Filter output by KEY=VALUE ("+k.filterKeys()+")")
	return cmd
}

func (k *objectKind[T]) filterKeys() string {
	return strings.Join(slices.Sorted(maps.Keys(k.filters)), ", ")
}

// shows reports whether the flags select an object. As in Docker, all keys of the filter must match,
// each with one of its values.
func (k *objectKind[T]) shows(f *listFlags, o T) bool {
	filter := f.filter.Value()
	if k.ended(o) && !f.all && len(filter["state"]) == 0 {
		return false
	}
	for key, wanted := range filter {
		matches := func(value string) bool {
			for w := range wanted {
				byPrefix := key == "id" || key == "name"
				abbreviated := byPrefix && strings.HasPrefix(value, w)
				if value == w || abbreviated {
					return true
				}
			}
			return false
		}
		if !slices.ContainsFunc(k.filters[key](o), matches) {
			return false
		}
	}
	return true
}

func (k *objectKind[T]) print(w io.Writer, f *listFlags, objects []T) error {
	format := f.format
	switch {
	case f.quiet:
		format = formatter.DefaultQuietFormat
	case format == "" || format == formatter.TableFormatKey:
		format = k.table
	}
	if err := checkFields(format, k.header); err != nil {
		return err
	}
	out := formatter.Context{Output: w, Format: formatter.Format(format)}
	return out.Write(row(k.header), func(write func(formatter.SubContext) error) error {
		for _, o := range objects {
			if err := write(row(k.row(o))); err != nil {
				return err
			}
		}
		return nil
	})
}

// checkFields returns an error if a template uses a field that rows lack.
func checkFields(format string, header map[string]string) error {
	tmpl, err := templates.Parse(format)
	if err == nil {
		err = tmpl.Option("missingkey=error").Execute(io.Discard, header)
	}
	if err != nil && strings.Contains(err.Error(), "no entry for key") {
		return fmt.Errorf("template parsing error: %w: the fields are %s", err, strings.Join(slices.Sorted(maps.Keys(header)), ", "))
	}
	return nil // the formatter reports other errors
}

func (k *objectKind[T]) newInspectCommand(c *cli.CLI) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:               fmt.Sprintf("inspect [OPTIONS] %s [%[1]s...]", strings.ToUpper(k.noun)),
		Short:             "Display detailed information on one or more " + k.noun + "s",
		Args:              cli.SomeArgs,
		ValidArgsFunction: k.complete(c),
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) error {
			return inspect.Inspect(c.Out, args, format, func(ref string) (any, []byte, error) {
				o, err := k.get(api, ctx, ref)
				if err != nil {
					return nil, nil, errors.New(c.Explain(err))
				}
				return o, nil, nil
			})
		}),
	}
	cmd.Flags().StringVarP(&format, "format", "f", "", cli.InspectFormatHelp)
	return cmd
}

// newRemoveCommand returns an `rm` that calls remove for each argument, also after an error.
func (k *objectKind[T]) newRemoveCommand(c *cli.CLI, short string, remove func(context.Context, *ovnd.Client, string) error) *cobra.Command {
	return &cobra.Command{
		Use:               fmt.Sprintf("rm %s [%[1]s...]", strings.ToUpper(k.noun)),
		Aliases:           []string{"remove"},
		Short:             short,
		Args:              cli.SomeArgs,
		ValidArgsFunction: k.complete(c),
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) (errs error) {
			for _, ref := range args {
				err := remove(ctx, api, ref)
				if err == nil {
					fmt.Fprintln(c.Out, ref)
				}
				errs = errors.Join(errs, err)
			}
			return errs
		}),
	}
}

// complete offers the names of the objects that have not ended.
func (k *objectKind[T]) complete(c *cli.CLI) cobra.CompletionFunc {
	return c.CompleteByAPI(func(ctx context.Context, api *ovnd.Client) (names []string, err error) {
		all, err := k.list(api, ctx)
		for _, o := range all {
			if !k.ended(o) {
				names = append(names, k.name(o))
			}
		}
		return names, err
	})
}

// expiry returns the column for the end of an invitation.
func expiry(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return cli.Relative(t)
}
