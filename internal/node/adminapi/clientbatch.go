package adminapi

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

func (c *Client) textFields() [11]*string {
	return [...]*string{&c.ID, &c.User, &c.Address, &c.Listener, &c.Node, &c.Protocol, &c.Since, &c.Ends, &c.Reason, &c.Issuer, &c.CertificateExpires}
}

func (c *Client) numberFields() [4]*int {
	return [...]*int{&c.KeepAlive, &c.Subscriptions, &c.InFlight, &c.Waiting}
}

func EncodeClientBatch(page *Page[Client]) []byte {
	b := wire.AppendBytes(make([]byte, 0, 80*len(page.Items)), page.Next)
	b = binary.AppendUvarint(b, uint64(len(page.Missing)))
	for _, name := range page.Missing {
		b = wire.AppendBytes(b, name)
	}
	b = binary.AppendUvarint(b, uint64(len(page.Items)))
	var record []byte
	for i := range page.Items {
		c := &page.Items[i]
		record = append(record[:0], 0)
		if c.Connected {
			record[0] = 1
		}
		record = binary.AppendUvarint(record, uint64(c.SessionExpiry))
		for _, text := range c.textFields() {
			record = wire.AppendBytes(record, *text)
		}
		for _, n := range c.numberFields() {
			record = binary.AppendUvarint(record, uint64(*n))
		}
		b = wire.AppendBytes(b, record)
	}
	return b
}

// DecodeClientBatch decodes a response of the endpoint client-batches.
func DecodeClientBatch(b []byte) (page Page[Client], err error) {
	d := wire.Decoder{Rest: b}
	page.Next = d.Text()
	for range d.Count(1) {
		page.Missing = append(page.Missing, d.Text())
	}
	page.Items = make([]Client, d.Count(18)) // one byte for the length and for each field
	for i := range page.Items {
		c, record := &page.Items[i], wire.Decoder{Rest: d.Bytes()}
		c.Connected, c.SessionExpiry = record.Byte() == 1, uint32(record.Limited(math.MaxUint32))
		for _, text := range c.textFields() {
			*text = record.Text()
		}
		for _, n := range c.numberFields() {
			*n = int(record.Limited(math.MaxInt))
		}
		d.Check(!record.Bad)
	}
	if !d.Done() {
		return Page[Client]{}, errors.New("malformed batch of clients")
	}
	return page, nil
}
