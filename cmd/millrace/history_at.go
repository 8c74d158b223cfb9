package main

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/topic"
)

// historyAt prints what each topic that matches a filter had said last at a moment.
func (q *queueOptions) historyAt(filter string, at *pastTimeFlag) error {
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return fmt.Errorf("filter %q: %w", filter, err)
	}
	v := url.Values{"at": {at.String()}, "limit": {"1000"}}
	// a/# matches a too, so the level before it stays open
	fixed, _, _ := strings.Cut(strings.TrimSuffix(filter, "/#"), "+")
	if under := fixed[:strings.LastIndex(fixed, "/")+1]; under != "" {
		v.Set("under", under)
	}
	for {
		err := eachPage(q.ctx, &q.adminFlags, "/api/v1/history/topics", "after", v, func(list []admin.PastTopic) (bool, error) {
			for i := range list {
				if err := q.printLast(filter, &list[i]); err != nil {
					return false, err
				}
				v.Set("after", "/"+list[i].Topic) // nothing is printed twice if it has to ask again
			}
			return true, nil
		})
		if f, ok := errors.AsType[*apiError](err); !ok || f.Code != "indexing" {
			return err
		}
		fmt.Fprintln(q.errs, "millrace:", err)
	}
}

// printLast prints the message of a topic, if that matches.
func (q *queueOptions) printLast(filter string, t *admin.PastTopic) error {
	if t.Message == nil || !topic.Match([]byte(filter), []byte(t.Topic)) {
		return nil
	}
	if t.Omitted == 0 {
		return q.print([]admin.PastMessage{*t.Message})
	}
	at, err := time.Parse(time.RFC3339, t.Message.Time)
	if err != nil {
		return err
	}
	return q.history(t.Topic, &pastTimeFlag{at}, &pastTimeFlag{at.Add(time.Millisecond)}, 1)
}
