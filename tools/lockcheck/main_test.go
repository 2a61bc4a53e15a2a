package main

import (
	"testing"

	"golang.org/x/tools/go/analysis/analysistest"
)

// The package in testdata has a comment "want" at each finding.
func TestAnalyzer(t *testing.T) { analysistest.Run(t, analysistest.TestData(), analyzer, "a") }
