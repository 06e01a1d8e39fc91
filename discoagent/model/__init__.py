"""Data that users see: instances, metas, their rows, checks, filters, durations. Pure."""
