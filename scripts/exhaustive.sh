#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# exhaustive.sh [GO TEST FLAGS]: runs the tests that have an exhaustive amount. These are the tests that call
# exhaustive.Pick or exhaustive.Enabled. If a helper calls one, they are all tests of the helper's
# file, or of its package if the file has none.
set -eu
cd "$(dirname "$0")/.."
files=$(find . -path ./bin -prune -o -name '*_test.go' -exec grep -lE 'exhaustive\.(Pick|Enabled)' {} + | sort)
[ -n "$files" ] || { echo "exhaustive: no test calls internal/testutil/exhaustive" >&2; exit 1; }
tests=$(for file in $files; do
  awk '
    /^(func|var|const|type) / { test = "" }
    /^func Test/ { test = $2; sub(/\(.*/, "", test); all[test] }
    /exhaustive\.(Pick|Enabled)/ { if (test != "") chosen[test]; else helper = 1 }
    END { for (test in all) if (helper || test in chosen) { print test; found = 1 } if (!found) exit 1 }
  ' "$file" || sed -n 's/^func \(Test[^(]*\)(.*/\1/p' "$(dirname "$file")"/*_test.go
done)
packages=$(for file in $files; do dirname "$file"; done | sort -u)
# shellcheck disable=SC2086 # one argument each
HASTATE_TEST_AMOUNT=exhaustive exec go test -count=1 -tags process -timeout 60m -run "^($(echo "$tests" | sort -u | paste -sd '|' -))\$" "$@" $packages
