//! Arguments, exit statuses and JSON output of the commands.
