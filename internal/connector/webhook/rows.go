package webhook

import (
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// The values of a webhook's format setting.
var (
	ndjsonRows = driver.RowFormat{DefaultColumns: defaultLineColumns, DefaultRow: defaultLine, Encode: encodeNDJSON, NeedsID: true}
	influxRows = driver.RowFormat{
		DefaultColumns:       defaultLineColumns,
		DefaultRow:           defaultLine,
		Encode:               encodePoints,
		StabilizeDate:        stabilizePointDate,
		PreviewLine:          previewPoint,
		HasNamedDestinations: true,
	}
)

func webhookRowFormat(o *config.Connector) *driver.RowFormat {
	switch o.Format {
	case config.FormatInflux:
		return &influxRows
	case config.FormatNDJSON:
		return &ndjsonRows
	}
	return &driver.JSONRows
}

var defaultLineColumns = []transform.Column{{Name: "id"}, {Name: "time"}, {Name: "topic"}, {Name: "payload"}, {Name: "payload_base64"}}

func defaultLine(m *transform.Input, topic string, payload, raw any) transform.Row {
	return transform.Row{m.ID, m.Time, topic, payload, raw}
}

func encodeNDJSON(r *driver.RoutedRows) (body []byte, err error) {
	for _, row := range r.Rows {
		body = transform.AppendObject(body, r.Columns, row)
		body = append(body, '\n')
		// Escaping can make a row several times larger than its values.
		if err := transform.CheckRowSize(len(body), r.PayloadSize); err != nil {
			return nil, err
		}
	}
	return body, nil
}

func encodePoints(r *driver.RoutedRows) ([]byte, error) {
	body, err := appendPoints(nil, r.Route, r.Rows, r.Arrival, pointPosition{r.Partition, r.Offset})
	if err != nil {
		return nil, err
	}
	if err := transform.CheckRowSize(len(body), r.PayloadSize); err != nil {
		return nil, err
	}
	return body, nil
}

func previewPoint(r *config.ConnectorRoute, row transform.Row, arrival time.Time) ([]byte, error) {
	return appendPoints(nil, r, []transform.Row{row}, arrival, pointPosition{})
}

func stabilizePointDate(date time.Time, storedAt int64) time.Time {
	// A resent point overwrites the original in InfluxDB only if both have the same timestamp. The
	// date is computed from node time plus an offset to wall-clock time, and that offset varies by
	// a few milliseconds across nodes and restarts. Round the offset to whole seconds to keep the
	// timestamp stable.
	stored := time.UnixMilli(storedAt).UTC()
	return stored.Add(date.Sub(stored).Round(time.Second))
}
