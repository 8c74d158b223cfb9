package transform

import (
	"fmt"
	"regexp"
	"strconv"
	"time"
)

// iso8601 matches a date with an optional time and offset, in the basic or the extended format. It
// also allows the variations of RFC 3339 and RFC 9557: lower case, spaces and a zone name suffix.
var iso8601 = regexp.MustCompile(`(?i)^(?P<year>\d{4})-?` +
	`(?:(?P<month>\d\d)-?(?P<day>\d\d)|W(?P<week>\d\d)-?(?P<weekday>[1-7])|(?P<ordinal>\d{3}))` +
	`(?:[T ](?P<hour>\d\d)(?::?(?P<minute>[0-5]\d)(?::?(?P<second>[0-5]\d|60))?)?(?:[.,](?P<fraction>\d+))?` +
	`(?: ?(?P<offset>Z|UTC|(?P<sign>[-+−])(?P<offsetHour>[01]\d|2[0-3])(?::?(?P<offsetMinute>[0-5]\d))?)(?:\[[^\]]+\])?)?)?$`)

// maxTimeBytes is the length of the longest string that parseISO8601 examines.
const maxTimeBytes = 100

// parseISO8601 parses a time. zoneName applies if the text has no offset. A date without a time
// means midnight, and a leap second becomes the first second of the next minute.
func parseISO8601(text, zoneName string) (any, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t, nil
	}
	invalid := func() (any, error) {
		return nil, fmt.Errorf("parseTime: %s is not a valid time; expected a format such as 2026-03-14T09:30:00", Describe(text))
	}
	if len(text) > maxTimeBytes {
		return invalid()
	}
	parts := isoParts(iso8601.FindStringSubmatch(text))
	if parts == nil {
		return invalid()
	}
	date, ok := parts.date()
	clock := parts.timeOfDay()
	if !ok || parts.number("hour") > 23 && clock != 24*time.Hour {
		return invalid()
	}
	offset := 3600*parts.number("offsetHour") + 60*parts.number("offsetMinute")
	if parts.text("sign") != "+" {
		offset = -offset
	}
	zone := time.FixedZone("", offset)
	if parts.text("offset") == "" {
		var err error
		if zone, err = loadZone(zoneName); err != nil {
			return nil, err
		}
	}
	return time.Date(date.Year(), date.Month(), date.Day(), 0, 0, int(clock/time.Second), int(clock%time.Second), zone), nil
}

// isoParts holds the submatches of iso8601.
type isoParts []string

func (p isoParts) text(name string) string { return p[iso8601.SubexpIndex(name)] }

// number returns the value of the named part, or 0 if the part is absent.
func (p isoParts) number(name string) int {
	n, _ := strconv.Atoi(p.text(name))
	return n
}

// date returns the calendar, week or ordinal date, and reports whether it exists.
func (p isoParts) date() (date time.Time, ok bool) {
	year := p.number("year")
	switch {
	case p.text("week") != "":
		fourth := time.Date(year, time.January, 4, 0, 0, 0, 0, time.UTC) // always in week 1
		date = fourth.AddDate(0, 0, 7*(p.number("week")-1)+p.number("weekday")-1-(int(fourth.Weekday())+6)%7)
		weekYear, _ := date.ISOWeek()
		return date, weekYear == year
	case p.text("ordinal") != "":
		date = time.Date(year, time.January, p.number("ordinal"), 0, 0, 0, 0, time.UTC)
		return date, date.Year() == year
	}
	date = time.Date(year, time.Month(p.number("month")), p.number("day"), 0, 0, 0, 0, time.UTC)
	return date, int(date.Month()) == p.number("month")
}

// timeOfDay returns the time on the clock. The fraction belongs to the last unit that is present.
func (p isoParts) timeOfDay() (clock time.Duration) {
	var last time.Duration
	for i, name := range []string{"hour", "minute", "second"} {
		if p.text(name) != "" {
			last = []time.Duration{time.Hour, time.Minute, time.Second}[i]
			clock += time.Duration(p.number(name)) * last
		}
	}
	billionths, _ := strconv.Atoi((p.text("fraction") + "000000000")[:9])
	return clock + time.Duration(billionths)*(last/time.Second)
}
