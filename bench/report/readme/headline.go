package main

import (
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/bench/report"
)

// headline returns README's sentence about one TCP flow. r must have the ratios that [report.Report.Write] adds.
func headline(r *report.Report) (string, error) {
	rootless, err := against(r, "ovnd", "vxlan-pasta", "vxlan-slirp4netns")
	if err != nil {
		return "", err
	}
	kernel, err := against(r, "ovnd", "kernel")
	if err != nil {
		return "", err
	}
	tunnel, err := against(r, "ovnd-aes-256-gcm", "nebula", "wireguard")
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("One TCP flow through ovnd has %s, which also needs no root, and %s, which does. With encryption it has %s.\n",
		rootless, kernel, tunnel), nil
}

// against compares a subject with the fastest of some baselines. All must have been measured, so that
// a machine without one of the programs cannot improve the sentence.
func against(r *report.Report, subject string, baselines ...string) (string, error) {
	ratios := ratiosOf(r, subject)
	fastest := baselines[0]
	for _, name := range baselines {
		if _, ok := ratios[name]; !ok {
			return "", fmt.Errorf("the run does not compare %s with %s in the test tcp: is its program installed?", subject, name)
		}
		if ratios[name].Median < ratios[fastest].Median {
			fastest = name
		}
	}
	ratio, decimals := ratios[fastest].Median, 1
	if ratio < 1 {
		decimals = 2
	}
	i := slices.IndexFunc(r.Subjects, func(s report.Subject) bool { return s.Name == fastest })
	return fmt.Sprintf("%.*f times the speed of %s", decimals, ratio, r.Subjects[i].Title), nil
}

// ratiosOf returns a subject's ratios to the baselines for one TCP flow.
func ratiosOf(r *report.Report, subject string) map[string]report.Ratio {
	for _, b := range r.Benchmarks {
		for _, result := range b.Results {
			if b.Name == "tcp1" && result.Subject == subject {
				return result.Ratios
			}
		}
	}
	return nil
}
