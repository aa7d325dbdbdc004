#!/bin/sh
# A CGI program: stores the query string as a note, and answers with it once it is committed. Without one, lists the notes.
case $QUERY_STRING in
    '') sql='SELECT text FROM notes' ;;
    *) sql="INSERT INTO notes VALUES (:'text') RETURNING text" ;;
esac
if rows=$(echo "$sql" | psql -qAt -h db -U postgres -v ON_ERROR_STOP=1 -v "text=$QUERY_STRING" 2>&1); then
    printf 'Content-Type: text/plain\r\n\r\n%s\n' "$rows"
else
    printf 'Status: 500 No database\r\nContent-Type: text/plain\r\n\r\n%s\n' "$rows"
fi
