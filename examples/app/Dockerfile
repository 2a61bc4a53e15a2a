FROM busybox
COPY --chmod=755 visits.sh /www/cgi-bin/visits
CMD ["httpd", "-f", "-h", "/www"]
