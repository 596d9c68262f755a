FROM isso:0.14
WORKDIR /app
COPY . .
EXPOSE 8080
CMD ["gunicorn", "--preload", "--threads", "8", "--bind", ":8080", "site_app"]
