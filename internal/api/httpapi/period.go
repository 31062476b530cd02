// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/input"
)

// expandPeriod returns a query with since and until replaced by the API's fields in Unix
// milliseconds.
func expandPeriod(raw string, now time.Time) (string, error) {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return "", status.Errorf(codes.InvalidArgument, "malformed query: %v", err)
	}
	for _, name := range []string{"since", "until"} {
		for _, text := range query[name] {
			at, ok := parseTime(text, now)
			if !ok {
				return "", status.Errorf(
					codes.InvalidArgument,
					"%s=%.100q is not a duration such as 30d, a date or an RFC 3339 time",
					name, text,
				)
			}
			query.Add(name+"_unix_ms", strconv.FormatInt(max(1, at.UnixMilli()), 10)) // 0 would select the default
		}
		query.Del(name)
	}
	return query.Encode(), nil
}

func parseTime(text string, now time.Time) (time.Time, bool) {
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		// An unescaped + arrives as a space.
		if at, err := time.Parse(layout, strings.ReplaceAll(text, " ", "+")); err == nil {
			return at, true
		}
	}
	ago, err := input.Duration(text)
	return now.Add(-ago), err == nil && ago >= 0
}
