"""One table of scenarios, run against every client and judged by one oracle: see DESIGN.md."""
